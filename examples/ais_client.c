/* Write a value to an AIS checkpoint and read it back, without a client library.
 *
 *     cc -o ais_client examples/ais_client.c
 *     ./ais_client /run/unisono-aisd/ais.sock greeting "hello"
 *
 * See docs/reference/ais-protocol.md for the frame format.
 */
#define _GNU_SOURCE /* for struct ucred */
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

enum { HELLO = 1, REQUEST = 2, WELCOME = 64, RESULT = 65, GOODBYE = 67 };          /* frames */
enum { OPENED = 8, OPEN_CHECKPOINT = 200, OVERWRITE = 208, READ = 209 };           /* messages */
enum { HEADER = 16, OK = 1, READ_WRITE_CREATE = 7, ALL_REPLICAS = 1, SIZE = 1000 };

static const uint64_t NEVER = INT64_MAX;
static uint8_t out[4096], in[1 << 21]; /* fits the largest frame the daemon sends */
static size_t used;
static int stream;

static void fail(const char *what) {
    fprintf(stderr, "ais_client: %s\n", what);
    exit(1);
}

static void put(uint64_t value, int bytes) { /* little-endian */
    if (used + (size_t)bytes > sizeof out) fail("request exceeds the send buffer");
    while (bytes--) out[used++] = (uint8_t)value, value >>= 8;
}

static void put_text(const char *text) {
    for (; *text; text++) put((uint8_t)*text, 1);
}

static uint64_t get(const uint8_t *at, int bytes) {
    uint64_t value = 0;
    while (bytes--) value = value << 8 | at[bytes];
    return value;
}

static void begin(int kind, uint64_t sequence) {
    used = 4; /* reserve the length field; exchange() fills it in */
    put((uint64_t)kind, 4);
    put(sequence, 8);
}

static void read_all(uint8_t *into, size_t size) {
    while (size) {
        ssize_t got = read(stream, into, size);
        if (got <= 0) fail("the daemon has closed the connection");
        into += got, size -= (size_t)got;
    }
}

static const uint8_t *exchange(int expected_kind) { /* send the frame and return the response */
    size_t size = used;
    used = 0, put(size, 4);
    if (write(stream, out, size) != (ssize_t)size) fail("cannot send the request");
    for (;;) {
        read_all(in, HEADER);
        uint64_t length = get(in, 4);
        if (length < HEADER || length >= sizeof in) fail("invalid frame length");
        read_all(in + HEADER, length - HEADER);
        in[length] = 0;
        if (in[4] == expected_kind) return in + HEADER;
        if (in[4] == GOODBYE) fail((char *)in + HEADER + 12); /* skip code and reason length */
    }                                                         /* ignore notifications */
}

static const uint8_t *call(void) { /* header: code, reason size, part, body size */
    const uint8_t *response = exchange(RESULT);
    if (get(response, 8) != OK) fail((char *)response + 24);
    return response + 24 + get(response + 8, 4) + 2; /* skip the reason and the message type */
}

int main(int argc, char **argv) {
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    if (argc != 4) fail("usage: ais_client SOCKET NAME VALUE");
    strncpy(address.sun_path, argv[1], sizeof address.sun_path - 1);
    stream = socket(AF_UNIX, SOCK_STREAM, 0);
    if (connect(stream, (struct sockaddr *)&address, sizeof address)) fail("cannot connect");
    struct ucred daemon; /* any process could be listening, so check its UID */
    struct stat run_dir; /* root makes the daemon's user the owner of this directory */
    socklen_t size = sizeof daemon;
    uid_t user = stat("/run/unisono-aisd", &run_dir) ? 0 : run_dir.st_uid;
    if (getsockopt(stream, SOL_SOCKET, SO_PEERCRED, &daemon, &size)) fail("getsockopt failed");
    if (daemon.uid && daemon.uid != user && daemon.uid != geteuid()) fail("untrusted daemon");

    begin(HELLO, 0), put(0, 4), put(4, 8), put(4, 8); /* no release; lowest and highest level */
    exchange(WELCOME);
    begin(REQUEST, 1), put(OPEN_CHECKPOINT, 2);
    put(strlen(argv[2]), 4), put(READ_WRITE_CREATE, 8), put(NEVER, 8); /* name, flags, timeout */
    put(0, 4);                                                         /* no incarnation */
    put_text(argv[2]), put(1, 4);                                      /* attributes follow */
    put(ALL_REPLICAS, 8), put(SIZE, 8), put(NEVER, 8), put(1, 8), put(SIZE, 8), put(0, 8);
    put(0, 4), put(0, 4); /* by default, the checkpoint is private and must be ours */
    uint64_t handle = get(call(), 8);

    begin(REQUEST, 2), put(OVERWRITE, 2); /* the only section has an empty ID */
    put(handle, 8), put(0, 4), put(strlen(argv[3]), 4), put_text(argv[3]);
    call();
    begin(REQUEST, 3), put(READ, 2), put(handle, 8);
    put(1, 4), put(0, 4), put(0, 8), put(NEVER, 8); /* one range: section, offset, size */
    const uint8_t *data = call();                    /* count, length, data */
    printf("%.*s\n", (int)get(data + 4, 4), data + 8);
    return 0;
}
