/* A program supervised by Debian's libsam that prints the state of each of its instances.
 *
 * Usage: sam_program restart | quit | quorum
 *   restart   three instances: missed heartbeats, a failing callback, marked as failed
 *   quit      sends heartbeats, then exits with a status
 *   quorum    runs while the ring is quorate; exits as instance 2
 * Prints one line per event, and its CMAP keys as listed by corosync-cmapctl.
 */
#include <corosync/corotypes.h>
#include <corosync/sam.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

enum { INTERVAL_MS = 2000, HEARTBEAT_US = 20000, REPORTS = 150 };

static void check(const char *what, cs_error_t error)
{
	if (error != CS_OK) {
		printf("%s: error %d\n", what, error);
		fflush(stdout);
		exit(2);
	}
}
#define CHECK(call) check(#call, call)

static void print_line(const char *text)
{
	printf("%s\n", text);
	fflush(stdout);
}

/* Whether health checking is running, and whether the keys have been printed. */
static volatile sig_atomic_t is_started, is_shown;

static void start(void)
{
	CHECK(sam_start());
	is_started = 1;
}

static void stop(void)
{
	is_started = 0;
	CHECK(sam_stop());
}

/* Print the CMAP keys. Keep sending heartbeats, since the tool may outlast an interval. */
static void show_keys(const char *when)
{
	char command[128];
	int status = 0;
	pid_t tool;

	print_line(when);
	snprintf(command, sizeof command, "corosync-cmapctl resources.process.%d.", getppid());
	tool = fork();
	if (tool == 0) {
		execl("/bin/sh", "sh", "-c", command, (char *)NULL);
		_exit(127);
	}
	while (waitpid(tool, &status, WNOHANG) == 0) {
		if (is_started)
			CHECK(sam_hc_send());
		usleep(HEARTBEAT_US);
	}
	if (status != 0)
		print_line("no keys");
	is_shown = is_started;
}

static volatile sig_atomic_t is_warned;

static void on_warning(int number)
{
	static const char text[] = "warned\n";

	(void)number;
	is_warned = 1;
	if (write(STDOUT_FILENO, text, sizeof text - 1) < 0)
		_exit(3);
}

static int fail_at_once(void)
{
	while (!is_shown)
		usleep(1000);
	print_line("callback");
	return 1;
}

static void wait_for_the_end(void)
{
	for (;;)
		pause();
}

static void run_restart(void)
{
	unsigned int instance;
	char data[16] = "";
	size_t size;

	CHECK(sam_initialize(INTERVAL_MS, SAM_RECOVERY_POLICY_RESTART | SAM_RECOVERY_POLICY_CMAP));
	CHECK(sam_data_store("zero", 5));
	CHECK(sam_register(&instance));
	CHECK(sam_data_getsize(&size));
	CHECK(sam_data_restore(data, sizeof data));
	printf("instance %u, %zu bytes: %s\n", instance, size, data);
	show_keys("registered");
	signal(SIGUSR1, on_warning);
	CHECK(sam_warn_signal_set(SIGUSR1));
	if (instance == 1)
		CHECK(sam_data_store("first", 6));
	if (instance == 2) {
		CHECK(sam_data_store(NULL, 0));
		CHECK(sam_hc_callback_register(fail_at_once));
	}
	start();
	show_keys("started");
	if (instance == 3)
		CHECK(sam_mark_failed());
	wait_for_the_end();
}

static void run_quit(void)
{
	unsigned int instance;

	CHECK(sam_initialize(INTERVAL_MS, SAM_RECOVERY_POLICY_QUIT | SAM_RECOVERY_POLICY_CMAP));
	CHECK(sam_register(&instance));
	start();
	for (int i = 0; i < REPORTS; i++) {
		CHECK(sam_hc_send());
		usleep(HEARTBEAT_US);
	}
	show_keys("started");
	stop();
	show_keys("stopped");
	exit(7);
}

static void run_quorum(void)
{
	unsigned int instance;

	CHECK(sam_initialize(INTERVAL_MS,
		SAM_RECOVERY_POLICY_QUORUM_RESTART | SAM_RECOVERY_POLICY_CMAP));
	CHECK(sam_register(&instance));
	signal(SIGTERM, on_warning);
	printf("instance %u\n", instance);
	fflush(stdout);
	start();
	show_keys("started");
	if (instance == 2) {
		/* Exiting right after sam_stop can kill the supervisor with SIGPIPE. */
		stop();
		show_keys("stopped");
		exit(7);
	}
	/* libsam does not kill a program that keeps sending heartbeats after a warning. */
	while (!is_warned) {
		CHECK(sam_hc_send());
		usleep(HEARTBEAT_US);
	}
	wait_for_the_end();
}

int main(int argc, char **argv)
{
	const char *course = argc > 1 ? argv[1] : "";

	if (!strcmp(course, "restart"))
		run_restart();
	else if (!strcmp(course, "quit"))
		run_quit();
	else if (!strcmp(course, "quorum"))
		run_quorum();
	fprintf(stderr, "usage: sam_program restart|quit|quorum\n");
	return 1;
}
