/*
 * cpg_turns - measure how long the senders of a process group wait when they take turns.
 *
 *   cpg_turns PATTERN MEMBERS COUNT GAP_US SIZE GROUP
 *
 *   stay  node 2 sends, waits for its own delivery, and pauses
 *   move  the same, but each message comes from another node, chosen at random
 *   ask   as move, but node 1 answers each message, and the sender waits for the answer
 *   all   every node sends its next message as soon as its last one has been delivered
 *
 * The next sender counts its pause from the delivery that ended the last turn, so turns never overlap.
 * The pause varies by half of GAP_US either way, or it would resonate with a rotating token.
 *
 * The program prints {"ev":"ready"} once the group has MEMBERS members. It then reads the line "go T",
 * starts at time T (CLOCK_MONOTONIC, in nanoseconds), prints {"ev":"result",...} and waits for EOF.
 */
#define _GNU_SOURCE
#include <err.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>
#include <corosync/corotypes.h>
#include <corosync/cpg.h>

#define SECOND_NS 1000000000ull
#define LIMIT_NS (90 * SECOND_NS)
#define ANSWERING_NODE 1

enum pattern { STAY, MOVE, ASK, ALL, PATTERNS };
static const char *const PATTERN_NAMES[PATTERNS] = { "stay", "move", "ask", "all" };
enum kind { PLAIN, QUESTION, ANSWER, END };

struct header {
	uint32_t kind, node, turn;
	uint64_t sent_ns;
};

static enum pattern pattern;
static uint32_t nodes, turns;
static uint64_t gap_ns, deadline_ns;
static size_t size;
static char *buffer;

static cpg_handle_t handle;
static int cpg_fd;
static uint32_t my_node, members, ends, turn, sender = 2;
static uint32_t order;  /* a hash of the deliveries, which must be equal on all nodes */
static uint64_t due_ns; /* when this node sends next, or 0 if it is not its turn */
static uint64_t *waits_ns;
static uint32_t wait_count;

static uint64_t now_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static void check_deadline(void)
{
	if (now_ns() > deadline_ns)
		errx(3, "timed out");
}

/* Every node draws the same sequence, and so knows whose turn is next. */
static uint32_t draw(void)
{
	static uint64_t state = 1;

	state = state * 6364136223846793005ull + 1442695040888963407ull;
	return state >> 33;
}

static void multicast(struct header header)
{
	struct iovec iov = { buffer, size };
	cs_error_t result;

	memcpy(buffer, &header, sizeof header);
	while ((result = cpg_mcast_joined(handle, CPG_TYPE_AGREED, &iov, 1)) == CS_ERR_TRY_AGAIN) {
		check_deadline();
		usleep(100);
	}
	if (result != CS_OK)
		errx(3, "cpg_mcast_joined: %d", result);
}

static void end_turn(struct header header)
{
	uint64_t now = now_ns();

	if (header.node == my_node)
		waits_ns[wait_count++] = now - header.sent_ns;
	if (pattern == ALL) {
		if (header.node == my_node) {
			turn++;
			due_ns = now;
		}
		return;
	}
	if (pattern == MOVE)
		sender = (sender + draw() % (nodes - 1)) % nodes + 1;
	else if (pattern == ASK)
		sender = ANSWERING_NODE + 1 + draw() % (nodes - 1);
	turn++;
	due_ns = sender == my_node ? now + gap_ns / 2 + random() % (gap_ns + 1) : 0;
}

static void on_deliver(cpg_handle_t h, const struct cpg_name *name, uint32_t node, uint32_t pid,
		       void *message, size_t bytes)
{
	struct header header;

	(void)h, (void)name, (void)pid, (void)bytes;
	memcpy(&header, message, sizeof header);
	order = order * 31 + node * 7 + header.turn;
	if (header.kind == END) {
		ends++;
	} else if (header.kind != QUESTION) {
		end_turn(header);
	} else if (my_node == ANSWERING_NODE) {
		header.kind = ANSWER;
		multicast(header);
	}
}

static void on_view(cpg_handle_t h, const struct cpg_name *name, const struct cpg_address *all,
		    size_t count, const struct cpg_address *left, size_t left_count,
		    const struct cpg_address *joined, size_t joined_count)
{
	(void)h, (void)name, (void)all, (void)left, (void)left_count, (void)joined, (void)joined_count;
	members = count;
}

static void dispatch(uint64_t wait_ns)
{
	struct pollfd input = { .fd = cpg_fd, .events = POLLIN };
	struct timespec wait = { wait_ns / SECOND_NS, wait_ns % SECOND_NS };

	check_deadline();
	if (ppoll(&input, 1, &wait, NULL) > 0 && cpg_dispatch(handle, CS_DISPATCH_ALL) == CS_ERR_LIBRARY)
		errx(3, "the daemon has gone");
}

static void join(const char *group)
{
	cpg_callbacks_t callbacks = { .cpg_deliver_fn = on_deliver, .cpg_confchg_fn = on_view };
	struct cpg_name name = { 0 };

	name.length = snprintf(name.value, sizeof name.value, "%s", group);
	while (cpg_initialize(&handle, &callbacks) != CS_OK) {
		check_deadline();
		usleep(5000);
	}
	cpg_local_get(handle, &my_node);
	cpg_fd_get(handle, &cpg_fd);
	while (cpg_join(handle, &name) == CS_ERR_TRY_AGAIN) {
		check_deadline();
		usleep(1000);
	}
	while (members < nodes)
		dispatch(SECOND_NS);
}

static void take_turns(uint64_t start_ns)
{
	due_ns = pattern == ALL || my_node == sender ? start_ns : 0;
	while (turn < turns) {
		uint64_t now = now_ns();

		if (due_ns && now >= due_ns) {
			due_ns = 0;
			multicast((struct header){ pattern == ASK ? QUESTION : PLAIN, my_node, turn, now });
		}
		dispatch(due_ns ? due_ns - now : SECOND_NS);
	}
}

int main(int argc, char **argv)
{
	uint64_t start_ns, span_ns;

	if (argc != 7)
		errx(2, "usage: cpg_turns PATTERN MEMBERS COUNT GAP_US SIZE GROUP");
	while (strcmp(argv[1], PATTERN_NAMES[pattern]))
		if (++pattern == PATTERNS)
			errx(2, "unknown pattern: %s", argv[1]);
	nodes = atoi(argv[2]);
	turns = atoi(argv[3]);
	gap_ns = atol(argv[4]) * 1000;
	size = atol(argv[5]);
	if (nodes < 2 || size < sizeof(struct header))
		errx(2, "needs two members, and messages of %zu bytes", sizeof(struct header));
	buffer = calloc(1, size);
	waits_ns = calloc(turns, sizeof *waits_ns);
	deadline_ns = now_ns() + LIMIT_NS;
	srandom(getpid());
	prctl(PR_SET_TIMERSLACK, 1000);

	join(argv[6]);
	puts("{\"ev\":\"ready\"}");
	fflush(stdout);
	if (scanf("go %" SCNu64, &start_ns) != 1)
		errx(2, "expected the line \"go T\"");
	take_turns(start_ns);
	span_ns = now_ns() - start_ns;
	multicast((struct header){ END, my_node, 0, 0 });
	while (ends < nodes)
		dispatch(SECOND_NS);

	printf("{\"ev\":\"result\",\"order\":%u,\"span_us\":%" PRIu64 ",\"waits_us\":[", order, span_ns / 1000);
	for (uint32_t i = 0; i < wait_count; i++)
		printf("%s%" PRIu64, i ? "," : "", waits_ns[i] / 1000);
	puts("]}");
	fflush(stdout);
	while (getchar() != EOF)
		;
	return cpg_finalize(handle) != CS_OK;
}
