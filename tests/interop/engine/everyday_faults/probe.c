/*
 * probe - report what an application sees of its daemon through libquorum and libcpg.
 *
 * It sends one message at a time, at most four a second, and prints a line for each event:
 *
 *   TIME quorum RING QUORATE MEMBER...
 *   TIME delivery
 *
 * TIME is CLOCK_MONOTONIC in seconds. The probe waits for its daemon to start, and exits with it.
 *
 * With the argument "writer" or "reader", it joins another group instead, in which the writer sends
 * large, numbered messages. Both exit if a number is missing.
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

#define MESSAGE_BYTES 1000
#define INTERVAL_SECONDS 0.25
#define TRANSFER_BYTES 32768
#define TRANSFER_INTERVAL_SECONDS 0.05
#define RETRY_MICROSECONDS 50000
#define LIFETIME_SECONDS 600

/* The part of libquorum that is needed here, so that its development package is not. */
typedef void (*quorum_callback)(uint64_t, uint32_t, uint64_t, uint32_t, uint32_t *);
cs_error_t quorum_initialize(uint64_t *handle, quorum_callback *callbacks, uint32_t *type);
cs_error_t quorum_trackstart(uint64_t handle, unsigned int flags);
cs_error_t quorum_fd_get(uint64_t handle, int *fd);
cs_error_t quorum_dispatch(uint64_t handle, cs_dispatch_flags_t flags);

static uint32_t my_node;
static int is_in_flight, is_transfer;
static uint32_t last_number;

#define RETRY(call) \
	while ((call) != CS_OK) \
		usleep(RETRY_MICROSECONDS)

static double now(void)
{
	struct timespec time;

	clock_gettime(CLOCK_MONOTONIC, &time);
	return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static int succeeded(cs_error_t error)
{
	if (error != CS_OK && error != CS_ERR_TRY_AGAIN) {
		fprintf(stderr, "probe: disconnected with error %d\n", error);
		exit(1);
	}
	return error == CS_OK;
}

static void on_deliver(cpg_handle_t handle, const struct cpg_name *name, uint32_t node, uint32_t pid,
		       void *message, size_t size)
{
	uint32_t number;

	(void)handle, (void)name, (void)pid, (void)size;
	memcpy(&number, message, sizeof number);
	if (is_transfer && last_number && number != last_number + 1) {
		fprintf(stderr, "probe: message %u followed %u\n", number, last_number);
		exit(1);
	}
	last_number = number;
	if (node == my_node)
		is_in_flight = 0;
	printf("%.3f delivery\n", now());
}

static void on_quorum(uint64_t handle, uint32_t quorate, uint64_t ring, uint32_t count, uint32_t *nodes)
{
	(void)handle;
	printf("%.3f quorum %" PRIu64 " %u", now(), ring, quorate);
	for (uint32_t i = 0; i < count; i++)
		printf(" %u", nodes[i]);
	printf("\n");
}

int main(int argc, char **argv)
{
	static uint32_t message[TRANSFER_BYTES / sizeof(uint32_t)];
	struct iovec iov = { .iov_base = message, .iov_len = MESSAGE_BYTES };
	struct pollfd fds[2] = { { .events = POLLIN }, { .events = POLLIN } };
	struct cpg_name name = { .length = 5, .value = "probe" };
	cpg_callbacks_t callbacks = { .cpg_deliver_fn = on_deliver };
	quorum_callback callback = on_quorum;
	cpg_handle_t group;
	uint64_t quorum;
	uint32_t type;
	int has_joined = 0, is_sender = 1;
	double next = 0, interval = INTERVAL_SECONDS;

	if (argc > 1) {
		is_transfer = 1;
		is_sender = strcmp(argv[1], "writer") == 0;
		name = (struct cpg_name){ .length = 5, .value = "files" };
		iov.iov_len = TRANSFER_BYTES;
		interval = TRANSFER_INTERVAL_SECONDS;
	}
	alarm(LIFETIME_SECONDS);
	setvbuf(stdout, NULL, _IOLBF, 0);
	RETRY(quorum_initialize(&quorum, &callback, &type));
	RETRY(cpg_initialize(&group, &callbacks));
	RETRY(cpg_local_get(group, &my_node));
	RETRY(quorum_trackstart(quorum, CS_TRACK_CURRENT | CS_TRACK_CHANGES));
	RETRY(quorum_fd_get(quorum, &fds[0].fd));
	RETRY(cpg_fd_get(group, &fds[1].fd));
	for (;;) {
		double left;

		/* Joining may take long, and must not delay the quorum notifications. */
		if (now() >= next) {
			next = now() + interval;
			message[0] = last_number + 1;
			if (!has_joined)
				has_joined = succeeded(cpg_join(group, &name));
			else if (is_sender && !is_in_flight)
				is_in_flight = succeeded(cpg_mcast_joined(group, CPG_TYPE_AGREED, &iov, 1));
		}
		left = next - now();
		if (poll(fds, 2, left > 0 ? (int)(left * 1000) + 1 : 0) <= 0)
			continue;
		if (fds[0].revents)
			succeeded(quorum_dispatch(quorum, CS_DISPATCH_ALL));
		if (fds[1].revents)
			succeeded(cpg_dispatch(group, CS_DISPATCH_ALL));
	}
}
