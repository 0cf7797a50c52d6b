/* A libcfg client that votes on daemon shutdown requests, as Pacemaker does.
 *
 * Usage: cfg_voter no | yes
 * Prints "ready", then "asked FLAGS" for each request, which it answers with its argument.
 */
#include <corosync/cfg.h>
#include <corosync/corotypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static corosync_cfg_shutdown_reply_flags_t answer;

static void check(const char *what, cs_error_t error)
{
	if (error != CS_OK) {
		printf("%s: error %d\n", what, error);
		fflush(stdout);
		exit(2);
	}
}
#define CHECK(call) check(#call, call)

static void on_shutdown(corosync_cfg_handle_t handle, corosync_cfg_shutdown_flags_t flags)
{
	printf("asked %d\n", flags);
	fflush(stdout);
	CHECK(corosync_cfg_replyto_shutdown(handle, answer));
}

int main(int argc, char **argv)
{
	corosync_cfg_callbacks_t callbacks = {.corosync_cfg_shutdown_callback = on_shutdown};
	corosync_cfg_handle_t handle;

	if (argc != 2) {
		fprintf(stderr, "usage: cfg_voter no|yes\n");
		return 1;
	}
	answer = strcmp(argv[1], "yes") ? COROSYNC_CFG_SHUTDOWN_FLAG_NO : COROSYNC_CFG_SHUTDOWN_FLAG_YES;
	CHECK(corosync_cfg_initialize(&handle, &callbacks));
	CHECK(corosync_cfg_trackstart(handle, 0));
	printf("ready\n");
	fflush(stdout);
	/* Runs until the daemon exits. */
	corosync_cfg_dispatch(handle, CS_DISPATCH_BLOCKING);
	printf("gone\n");
	return 0;
}
