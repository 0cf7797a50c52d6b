/* A replicated directory that uses Corosync's libraries the way Proxmox's pmxcfs does.
 *
 * Usage: stand_in            serve the current directory
 *        stand_in FILE...    copy these files into the directory on all nodes
 *
 * Like pmxcfs, the server
 *   - joins one process group for the files, and another that tells which nodes are online;
 *   - tracks quorum, and refuses writes without it;
 *   - tracks the nodelist and the version of the configuration in CMAP, and shows them in .members;
 *   - compares the members' states after each change of the group, and transfers the newest;
 *   - copies corosync.conf to /etc/corosync, and runs one reload on the node that wrote it;
 *   - reconnects when the daemon restarts.
 *
 * There is no FUSE, no database and no deletion, and the messages are not those of pmxcfs.
 */
#include <corosync/cmap.h>
#include <corosync/cpg.h>
#include <corosync/quorum.h>
#include <dirent.h>
#include <err.h>
#include <poll.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

enum { NODES_MAX = 16, NAME_BYTES_MAX = 64, FILE_BYTES_MAX = 256 * 1024, PAUSE_US = 20000 };
enum kind { WRITE, SYNC_START, SYNC_STATE, SYNC_FILE, SYNC_END };
enum { FILES, STATUS, QUORUM, CMAP, REQUESTS, SOURCES };

struct message {
	uint64_t kind;
	uint64_t round;  /* identifies a state synchronization */
	uint64_t writes; /* the age of the sender's state */
	char name[NAME_BYTES_MAX];
	char data[FILE_BYTES_MAX];
};
#define HEADER_BYTES offsetof(struct message, data)
#define CONF "corosync.conf"

static const struct sockaddr_un address = {AF_UNIX, "/run/stand_in.sock"};

static struct pollfd sources[SOURCES];
static cpg_handle_t files, status;
static quorum_handle_t quorum;
static cmap_handle_t cmap;
static unsigned self;

/* Sets of nodes are bit masks. */
static unsigned members, online, reported;
static bool is_quorate, is_in_sync;
static uint64_t writes, current_round, writes_of[NODES_MAX];

/* The one local write in progress. */
static int writer = -1;
static char source[4096];
static bool is_sent;

static unsigned bit(unsigned node)
{
	if (node >= NODES_MAX)
		errx(1, "node ID %u is too large", node);
	return 1u << node;
}

static unsigned set_of(const struct cpg_address *list, size_t count)
{
	unsigned set = 0;

	while (count--)
		set |= bit(list[count].nodeid);
	return set;
}

static FILE *open_file(const char *path, const char *mode)
{
	FILE *file = fopen(path, mode);

	if (!file)
		err(1, "%s", path);
	return file;
}

static void commit(FILE *file, const char *temporary, const char *path)
{
	if (fclose(file) || rename(temporary, path))
		err(1, "%s", path);
}

static void save(const char *temporary, const char *path, const char *data, size_t size)
{
	FILE *file = open_file(temporary, "w");

	fwrite(data, 1, size, file);
	commit(file, temporary, path);
}

static void store(const struct message *message, size_t size)
{
	save(".new", message->name, message->data, size);
	if (!strcmp(message->name, CONF))
		save("/etc/corosync/.new", "/etc/corosync/" CONF, message->data, size);
}

static void multicast(enum kind kind, uint64_t round, const char *path)
{
	static struct message message;
	struct iovec vector = {&message, HEADER_BYTES};
	cs_error_t error;

	message.kind = kind;
	message.round = round;
	message.writes = writes;
	if (path) {
		FILE *file = open_file(path, "r");
		const char *slash = strrchr(path, '/');

		snprintf(message.name, sizeof message.name, "%.63s", slash ? slash + 1 : path);
		vector.iov_len += fread(message.data, 1, sizeof message.data, file);
		fclose(file);
	}
	while ((error = cpg_mcast_joined(files, CPG_TYPE_AGREED, &vector, 1)) == CS_ERR_TRY_AGAIN)
		usleep(PAUSE_US);
	if (error != CS_OK) /* The daemon has gone, which the next dispatch reports too. */
		warnx("cpg_mcast_joined: error %d", error);
}

static void finish_write(bool has_succeeded)
{
	if (writer >= 0) {
		send(writer, &has_succeeded, 1, MSG_NOSIGNAL);
		close(writer);
	}
	writer = -1;
	is_sent = false;
}

static void on_write(unsigned node, const struct message *message, size_t size)
{
	if (!is_in_sync) {
		/* All members drop it, since they see the same order. Its sender tries again. */
		if (node == self)
			is_sent = false;
		return;
	}
	store(message, size);
	writes++;
	if (node != self)
		return;
	if (!strcmp(message->name, CONF) && system("corosync-cfgtool -R"))
		warnx("the reload failed");
	finish_write(true);
}

static void on_all_states(void)
{
	unsigned donor = __builtin_ctz(members);
	struct dirent *entry;
	DIR *directory;

	is_in_sync = true;
	for (unsigned node = donor; node < NODES_MAX; node++) {
		if (!(members & bit(node)) || writes_of[node] == writes_of[donor])
			continue;
		is_in_sync = false;
		if (writes_of[node] > writes_of[donor])
			donor = node;
	}
	if (is_in_sync || donor != self)
		return;
	if (!(directory = opendir(".")))
		err(1, "opendir");
	while ((entry = readdir(directory)))
		if (entry->d_name[0] != '.')
			multicast(SYNC_FILE, current_round, entry->d_name);
	closedir(directory);
	multicast(SYNC_END, current_round, NULL);
}

#pragma GCC diagnostic ignored "-Wunused-parameter"

static void on_message(cpg_handle_t handle, const struct cpg_name *group, uint32_t node, uint32_t pid,
		       void *bytes, size_t size)
{
	static struct message message;

	if (size < HEADER_BYTES || size > sizeof message)
		errx(1, "invalid message of %zu bytes", size);
	memcpy(&message, bytes, size);
	size -= HEADER_BYTES;
	if (message.kind == WRITE) {
		on_write(node, &message, size);
	} else if (message.kind == SYNC_START) {
		is_in_sync = false;
		reported = 0;
		current_round = message.round;
		multicast(SYNC_STATE, current_round, NULL);
	} else if (message.round != current_round) {
		return; /* A change of the group has ended that round. */
	} else if (message.kind == SYNC_STATE) {
		writes_of[node] = message.writes;
		if ((reported |= bit(node)) == members)
			on_all_states();
	} else if (message.kind == SYNC_FILE) {
		if (writes < message.writes)
			store(&message, size);
	} else {
		writes = message.writes;
		is_in_sync = true;
	}
}

static void on_members(cpg_handle_t handle, const struct cpg_name *group, const struct cpg_address *list,
		       size_t count, const struct cpg_address *left, size_t left_count,
		       const struct cpg_address *joined, size_t joined_count)
{
	static uint64_t rounds;

	if (handle == status) {
		online = set_of(list, count);
		return;
	}
	members = set_of(list, count);
	is_in_sync = false;
	current_round = 0;
	if (members && (unsigned)__builtin_ctz(members) == self)
		multicast(SYNC_START, (uint64_t)getpid() << 32 | ++rounds, NULL);
}

static void on_quorum(quorum_handle_t handle, uint32_t quorate, uint64_t ring, uint32_t count, uint32_t *list)
{
	is_quorate = quorate;
}

/* The configuration, which is read again only when CMAP reports a change. */
static uint64_t version;
static unsigned configured;
static bool has_changed;

static void on_key(cmap_handle_t handle, cmap_track_handle_t track, int32_t event, const char *key,
		   struct cmap_notify_value new, struct cmap_notify_value old, void *context)
{
	has_changed = true;
}

static bool read_configuration(void)
{
	char key[CMAP_KEYNAME_MAXLEN + 1];
	cmap_iter_handle_t keys;
	uint32_t node;

	has_changed = false;
	configured = 0;
	if (cmap_get_uint64(cmap, "totem.config_version", &version) != CS_OK ||
	    cmap_iter_init(cmap, "nodelist.node.", &keys) != CS_OK)
		return false;
	while (cmap_iter_next(cmap, keys, key, NULL, NULL) == CS_OK)
		if (!strcmp(strrchr(key, '.'), ".nodeid") && cmap_get_uint32(cmap, key, &node) == CS_OK)
			configured |= bit(node);
	return cmap_iter_finalize(cmap, keys) == CS_OK;
}

static void publish(void)
{
	FILE *file = open_file(".new", "w");
	const char *separator = "";

	fprintf(file, "{\"cluster\": {\"version\": %llu, \"quorate\": %d}, \"nodelist\": {",
		(unsigned long long)version, is_quorate);
	for (unsigned node = 0; node < NODES_MAX; node++) {
		if (configured & bit(node)) {
			fprintf(file, "%s\"%u\": {\"id\": %u, \"online\": %d}", separator, node, node,
				!!(online & bit(node)));
			separator = ", ";
		}
	}
	fputs("}}\n", file);
	commit(file, ".new", ".members");
}

static bool join(cpg_handle_t *handle, const char *name, int *descriptor)
{
	cpg_callbacks_t callbacks = {on_message, on_members};
	struct cpg_name group = {.length = strlen(name) + 1};
	cs_error_t error;

	strcpy(group.value, name);
	if (cpg_initialize(handle, &callbacks) != CS_OK || cpg_local_get(*handle, &self) != CS_OK ||
	    cpg_fd_get(*handle, descriptor) != CS_OK)
		return false;
	while ((error = cpg_join(*handle, &group)) == CS_ERR_TRY_AGAIN)
		usleep(PAUSE_US);
	return error == CS_OK;
}

static bool connect_to_daemon(void)
{
	const int changes = CMAP_TRACK_ADD | CMAP_TRACK_DELETE | CMAP_TRACK_MODIFY;
	quorum_callbacks_t callbacks = {on_quorum};
	cmap_track_handle_t track;
	uint32_t type;

	return quorum_initialize(&quorum, &callbacks, &type) == CS_OK && type == QUORUM_SET &&
	       quorum_trackstart(quorum, CS_TRACK_CHANGES) == CS_OK &&
	       quorum_fd_get(quorum, &sources[QUORUM].fd) == CS_OK &&
	       cmap_initialize(&cmap) == CS_OK &&
	       cmap_track_add(cmap, "nodelist.node.", changes | CMAP_TRACK_PREFIX, on_key, NULL, &track) == CS_OK &&
	       cmap_track_add(cmap, "totem.config_version", changes, on_key, NULL, &track) == CS_OK &&
	       cmap_fd_get(cmap, &sources[CMAP].fd) == CS_OK && read_configuration() &&
	       join(&files, "files", &sources[FILES].fd) && join(&status, "status", &sources[STATUS].fd);
}

static void disconnect(void)
{
	if (files)
		cpg_finalize(files);
	if (status)
		cpg_finalize(status);
	if (quorum)
		quorum_finalize(quorum);
	if (cmap)
		cmap_finalize(cmap);
	files = status = quorum = cmap = 0;
	is_quorate = is_in_sync = false;
	online = 0;
	finish_write(false);
	publish();
}

static bool dispatch(void)
{
	return quorum_dispatch(quorum, CS_DISPATCH_ALL) == CS_OK && cmap_dispatch(cmap, CS_DISPATCH_ALL) == CS_OK &&
	       (!has_changed || read_configuration()) && cpg_dispatch(files, CS_DISPATCH_ALL) == CS_OK &&
	       cpg_dispatch(status, CS_DISPATCH_ALL) == CS_OK;
}

static void serve_writer(void)
{
	if (sources[REQUESTS].revents) {
		memset(source, 0, sizeof source);
		writer = accept(sources[REQUESTS].fd, NULL, NULL);
		if (recv(writer, source, sizeof source - 1, 0) <= 0)
			finish_write(false);
	}
	if (writer < 0 || is_sent)
		return;
	if (!is_quorate) {
		finish_write(false);
	} else if (is_in_sync) {
		is_sent = true;
		multicast(WRITE, 0, source);
	}
}

static void serve(void)
{
	int listener = sources[REQUESTS].fd = socket(AF_UNIX, SOCK_SEQPACKET, 0);

	unlink(address.sun_path);
	if (bind(listener, (const struct sockaddr *)&address, sizeof address) || listen(listener, NODES_MAX))
		err(1, "%s", address.sun_path);
	for (int index = 0; index < SOURCES; index++)
		sources[index].events = POLLIN;
	for (;;) {
		if (connect_to_daemon()) {
			while (poll(sources, SOURCES, -1) > 0 && dispatch()) {
				publish();
				serve_writer();
				sources[REQUESTS].events = writer < 0 ? POLLIN : 0;
			}
		}
		disconnect();
		/* Refuse writes until the next attempt. */
		sources[REQUESTS].events = POLLIN;
		poll(&sources[REQUESTS], 1, PAUSE_US / 1000);
		serve_writer();
	}
}

static void copy(const char *path)
{
	int server = socket(AF_UNIX, SOCK_SEQPACKET, 0);
	bool has_succeeded;

	if (connect(server, (const struct sockaddr *)&address, sizeof address) ||
	    send(server, path, strlen(path), 0) < 0 || recv(server, &has_succeeded, 1, 0) != 1)
		err(1, "%s", address.sun_path);
	if (!has_succeeded)
		errx(1, "%s: Permission denied", path);
	close(server);
}

int main(int argc, char **argv)
{
	if (argc == 1)
		serve();
	for (int index = 1; index < argc; index++)
		copy(argv[index]);
	return 0;
}
