/*
 * cpg_load - measure process group throughput and latency with libcpg, on Corosync or Unisono.
 *
 *   cpg_load tput MEMBERS SENDERS IS_SENDER SIZE SECONDS COUNT GROUP   (COUNT 0: run for SECONDS)
 *   cpg_load ping MEMBERS SENDERS IS_SENDER SIZE GAP_US  COUNT GROUP
 *
 * The program prints {"ev":"ready"} once the group has MEMBERS members. It then reads the line "go T",
 * starts at time T (CLOCK_MONOTONIC, in nanoseconds), prints {"ev":"result",...} and waits for EOF.
 *
 * A message consists of a u32 node ID, a u32 sequence number, a u64 send time in nanoseconds, and
 * padding. A header without padding marks the end of a sender's messages.
 * The rolling CRC-32 covers the first CRC_BYTES bytes of every message in delivery order.
 */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>
#include <corosync/corotypes.h>
#include <corosync/cpg.h>
#include "crc32.h"

#define CRC_BYTES 1024
#define BURST 32
#define WARM_UP 20
#define LIMIT_NS 90000000000ull

struct header {
	uint32_t node, seq;
	uint64_t sent_ns;
};

static cpg_handle_t handle;
static int cpg_fd;
static uint32_t my_node, crc, expected_members, expected_ends, members, ends;
static uint64_t delivered, bytes, own, first_ns, last_ns, last_own_sent_ns, sent;
static char *buffer;

static uint64_t now_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

static void fail(const char *what, int code)
{
	printf("{\"ev\":\"error\",\"what\":\"%s\",\"code\":%d}\n", what, code);
	fflush(stdout);
	exit(3);
}

static void on_deliver(cpg_handle_t h, const struct cpg_name *name, uint32_t node, uint32_t pid,
		       void *message, size_t size)
{
	struct header header;

	(void)h, (void)name, (void)pid;
	crc = crc_add(crc, message, size < CRC_BYTES ? size : CRC_BYTES);
	if (size == sizeof header) {
		ends++;
		return;
	}
	last_ns = now_ns();
	if (!delivered++)
		first_ns = last_ns;
	bytes += size;
	if (node == my_node) {
		memcpy(&header, message, sizeof header);
		last_own_sent_ns = header.sent_ns;
		own++;
	}
}

static void on_view(cpg_handle_t h, const struct cpg_name *name, const struct cpg_address *m,
		    size_t n, const struct cpg_address *l, size_t nl, const struct cpg_address *j, size_t nj)
{
	(void)h, (void)name, (void)m, (void)l, (void)nl, (void)j, (void)nj;
	members = (uint32_t)n;
}

static void dispatch(int wait_ms)
{
	struct pollfd fd = { .fd = cpg_fd, .events = POLLIN };
	cs_error_t rc;

	if (poll(&fd, 1, wait_ms) <= 0)
		return;
	rc = cpg_dispatch(handle, CS_DISPATCH_ALL);
	if (rc != CS_OK && rc != CS_ERR_TRY_AGAIN)
		fail("cpg_dispatch", rc);
}

static void join(const char *group)
{
	cpg_callbacks_t callbacks = { .cpg_deliver_fn = on_deliver, .cpg_confchg_fn = on_view };
	struct cpg_name name = { .length = (uint32_t)strlen(group) };
	uint64_t deadline = now_ns() + LIMIT_NS;
	cs_error_t rc;

	memcpy(name.value, group, name.length);
	while ((rc = cpg_initialize(&handle, &callbacks)) != CS_OK && now_ns() < deadline)
		usleep(5000);
	if (rc != CS_OK || cpg_local_get(handle, &my_node) != CS_OK || cpg_fd_get(handle, &cpg_fd) != CS_OK)
		fail("connect", rc);
	while ((rc = cpg_join(handle, &name)) == CS_ERR_TRY_AGAIN && now_ns() < deadline)
		usleep(1000);
	if (rc != CS_OK)
		fail("cpg_join", rc);
	while (members < expected_members && now_ns() < deadline)
		dispatch(100);
}

static int multicast(size_t size)
{
	struct header header = { my_node, (uint32_t)sent, now_ns() };
	struct iovec iov = { .iov_base = buffer, .iov_len = size };
	cs_error_t rc;

	memcpy(buffer, &header, sizeof header);
	rc = cpg_mcast_joined(handle, CPG_TYPE_AGREED, &iov, 1);
	if (rc != CS_OK && rc != CS_ERR_TRY_AGAIN)
		fail("cpg_mcast_joined", rc);
	sent += rc == CS_OK;
	return rc == CS_OK;
}

static void wait_for_go(void)
{
	struct pollfd fds[2] = { { .fd = 0, .events = POLLIN }, { .fd = cpg_fd, .events = POLLIN } };
	char line[64];
	uint64_t start = 0;

	printf("{\"ev\":\"ready\",\"node\":%u}\n", my_node);
	fflush(stdout);
	while (!(fds[0].revents & POLLIN)) {
		poll(fds, 2, 1000);
		if (fds[1].revents)
			dispatch(0);
	}
	if (!fgets(line, sizeof line, stdin) || sscanf(line, "go %" SCNu64, &start) != 1)
		exit(2);
	while (now_ns() < start)
		dispatch((int)((start - now_ns()) / 1000000 + 1));
}

static void throughput(size_t size, double seconds, uint64_t count)
{
	uint64_t end = now_ns() + (uint64_t)(seconds * 1e9);

	while (count ? sent < count : now_ns() < end) {
		int i = 0;
		while (i < BURST && (!count || sent < count) && multicast(size))
			i++;
		dispatch(i == BURST ? 0 : 1);
	}
}

static int compare_u64(const void *a, const void *b)
{
	uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;

	return (x > y) - (x < y);
}

static void ping(size_t size, unsigned gap_us, uint64_t count)
{
	uint64_t *latencies = calloc(count, sizeof *latencies);

	for (uint64_t i = 0; i < count + WARM_UP; i++) {
		uint64_t before = own;
		while (!multicast(size))
			dispatch(1);
		while (own == before)
			dispatch(100);
		if (i >= WARM_UP)
			latencies[i - WARM_UP] = last_ns - last_own_sent_ns;
		if (gap_us)
			usleep(gap_us);
	}
	qsort(latencies, count, sizeof *latencies, compare_u64);
	printf("{\"ev\":\"ping\",\"p50_us\":%.1f,\"p99_us\":%.1f}\n", latencies[count / 2] / 1e3,
	       latencies[count * 99 / 100] / 1e3);
}

int main(int argc, char **argv)
{
	struct rusage usage;
	uint64_t deadline;
	int is_sender;
	size_t size;

	if (argc != 9)
		return 2;
	expected_members = (uint32_t)atoi(argv[2]);
	expected_ends = (uint32_t)atoi(argv[3]);
	is_sender = atoi(argv[4]);
	size = (size_t)atol(argv[5]);
	if (size <= sizeof(struct header))
		return 2;
	buffer = malloc(size);
	memset(buffer, 'x', size);
	crc_setup();
	join(argv[8]);
	wait_for_go();
	if (is_sender && !strcmp(argv[1], "tput"))
		throughput(size, atof(argv[6]), (uint64_t)atol(argv[7]));
	else if (is_sender)
		ping(size, (unsigned)atol(argv[6]), (uint64_t)atol(argv[7]));
	deadline = now_ns() + LIMIT_NS;
	while (is_sender && !multicast(sizeof(struct header)))
		dispatch(1);
	while (ends < expected_ends && now_ns() < deadline)
		dispatch(50);
	if (ends < expected_ends)
		fail("timed out waiting for end markers", 0);
	getrusage(RUSAGE_SELF, &usage);
	printf("{\"ev\":\"result\",\"delivered\":%" PRIu64 ",\"bytes\":%" PRIu64 ",\"crc\":\"%08x\","
	       "\"span_s\":%.6f,\"cpu_s\":%.3f}\n", delivered, bytes, crc, (last_ns - first_ns) / 1e9,
	       usage.ru_utime.tv_sec + usage.ru_stime.tv_sec + (usage.ru_utime.tv_usec + usage.ru_stime.tv_usec) / 1e6);
	fflush(stdout);
	while (getchar() != EOF)
		;
	cpg_finalize(handle);
	return 0;
}
