/*
 * probe - observe a Corosync or Unisono daemon through libcpg and libquorum.
 *
 *   probe watch  SECONDS              only receive
 *   probe send   SECONDS INTERVAL_MS  also send one message at a time, at most one per interval
 *   probe commit SECONDS INTERVAL_MS  like send, but with safe delivery, which involves every member
 *   probe flood  SECONDS              send as fast as possible, and time the daemon's responses
 *   probe greedy SECONDS              send 1 MB messages to another group, and read only after a send
 *
 * The program exits after SECONDS, or with its daemon. See observations.py for its output.
 */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>
#include <corosync/corotypes.h>
#include <corosync/cpg.h>

#define PROBE_BYTES 2000 /* More than one datagram, so that a narrow path affects it. */
#define GREEDY_BYTES 1030000
#define GREEDY_MESSAGES 600
#define FLOOD_BURST 32
#define REPORT_SECONDS 0.01
#define HELD_UP_SECONDS 0.1

/* The part of libquorum that is needed here, so that its development package is not. */
typedef void (*quorum_callback)(uint64_t, uint32_t, uint64_t, uint32_t, uint32_t *);
cs_error_t quorum_initialize(uint64_t *handle, quorum_callback *callbacks, uint32_t *type);
cs_error_t quorum_trackstart(uint64_t handle, unsigned int flags);
cs_error_t quorum_fd_get(uint64_t handle, int *fd);
cs_error_t quorum_dispatch(uint64_t handle, cs_dispatch_flags_t flags);

static cpg_handle_t group;
static uint64_t quorum, delivered;
static struct pollfd fds[2] = { { .events = POLLIN }, { .events = POLLIN } };
static uint32_t my_node;
static cpg_guarantee_t guarantee = CPG_TYPE_AGREED;
static int is_quorate, is_in_flight, was_held_up;
static double deadline, reported_at;
static char buffer[GREEDY_BYTES];

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

#define RETRY(call) \
	while ((call) != CS_OK) { \
		if (now() > deadline) \
			exit(1); \
		usleep(100000); \
	}

static int succeeded(cs_error_t error)
{
	if (error != CS_OK && error != CS_ERR_TRY_AGAIN) {
		printf("%.4f disconnected %d\n", now(), error);
		exit(1);
	}
	return error == CS_OK;
}

static void on_deliver(cpg_handle_t h, const struct cpg_name *name, uint32_t node, uint32_t pid,
		       void *message, size_t size)
{
	double sent_at, time = now();

	(void)h, (void)name, (void)pid, (void)size;
	if (node == my_node)
		is_in_flight = 0;
	/* A delivery without quorum is of no use to a cluster manager. */
	if (!is_quorate)
		return;
	memcpy(&sent_at, message, sizeof sent_at);
	/*
	 * The message that a fault has held up may be delivered in the transitional configuration,
	 * before the new ring serves. The gap ends with the next one, which is sent immediately.
	 */
	was_held_up = guarantee == CPG_TYPE_SAFE && !was_held_up && time - sent_at > HELD_UP_SECONDS;
	if (was_held_up)
		return;
	delivered++;
	if (time - reported_at < REPORT_SECONDS)
		return;
	reported_at = time;
	printf("%.4f commit %" PRIu64 " %.4f\n", time, delivered, time - sent_at);
}

static void on_quorum(uint64_t h, uint32_t quorate, uint64_t ring, uint32_t count, uint32_t *nodes)
{
	(void)h;
	is_quorate = (int)quorate;
	printf("%.4f ring %" PRIu64 " %u", now(), ring, quorate);
	for (uint32_t i = 0; i < count; i++)
		printf(" %u", nodes[i]);
	printf("\n");
}

static void join(const char *text)
{
	cpg_callbacks_t callbacks = { .cpg_deliver_fn = on_deliver };
	struct cpg_name name = { .length = (uint32_t)strlen(text) };

	memcpy(name.value, text, name.length);
	RETRY(cpg_initialize(&group, &callbacks));
	RETRY(cpg_local_get(group, &my_node));
	RETRY(cpg_join(group, &name));
	RETRY(cpg_fd_get(group, &fds[0].fd));
}

static void track_quorum(void)
{
	quorum_callback callback = on_quorum;
	uint32_t type;

	RETRY(quorum_initialize(&quorum, &callback, &type));
	RETRY(quorum_trackstart(quorum, CS_TRACK_CURRENT | CS_TRACK_CHANGES));
	RETRY(quorum_fd_get(quorum, &fds[1].fd));
}

static int multicast(size_t size)
{
	struct iovec iov = { .iov_base = buffer, .iov_len = size };
	double time = now();

	memcpy(buffer, &time, sizeof time);
	return succeeded(cpg_mcast_joined(group, guarantee, &iov, 1));
}

static void dispatch(double seconds)
{
	if (poll(fds, 2, seconds > 0 ? (int)(seconds * 1000) + 1 : 0) <= 0)
		return;
	if (fds[1].revents)
		succeeded(quorum_dispatch(quorum, CS_DISPATCH_ALL));
	if (fds[0].revents)
		succeeded(cpg_dispatch(group, CS_DISPATCH_ALL));
}

static void send_paced(double interval)
{
	double next = 0;

	while (now() < deadline) {
		if (!is_in_flight && now() >= next) {
			next = now() + interval;
			is_in_flight = multicast(PROBE_BYTES);
		}
		dispatch(is_in_flight ? 1 : next - now());
	}
}

/* The time that the daemon takes to answer a local request is an upper bound on its pauses. */
static void flood(void)
{
	double longest = 0;

	while (now() < deadline) {
		double start = now(), elapsed;
		int sent = 0;

		while (sent < FLOOD_BURST && multicast(PROBE_BYTES))
			sent++;
		succeeded(cpg_local_get(group, &my_node));
		elapsed = now() - start;
		if (elapsed > longest) {
			longest = elapsed;
			printf("%.4f pause %.4f\n", now(), longest);
		}
		dispatch(sent == FLOOD_BURST ? 0 : 0.002);
	}
}

static void send_greedily(void)
{
	for (int sent = 0; sent < GREEDY_MESSAGES && now() < deadline;) {
		if (multicast(GREEDY_BYTES)) {
			sent++;
			succeeded(cpg_dispatch(group, CS_DISPATCH_ALL));
		} else {
			usleep(1000);
		}
	}
}

int main(int argc, char **argv)
{
	if (argc < 3)
		return 2;
	setvbuf(stdout, NULL, _IOLBF, 0);
	deadline = now() + atof(argv[2]);
	if (!strcmp(argv[1], "greedy")) {
		join("bulk");
		send_greedily();
		return 0;
	}
	join("probe");
	track_quorum();
	if (!strcmp(argv[1], "commit"))
		guarantee = CPG_TYPE_SAFE;
	if (!strcmp(argv[1], "flood"))
		flood();
	else if ((!strcmp(argv[1], "send") || !strcmp(argv[1], "commit")) && argc == 4)
		send_paced(atof(argv[3]) / 1000);
	else if (!strcmp(argv[1], "watch"))
		while (now() < deadline)
			dispatch(1);
	else
		return 2;
	return 0;
}
