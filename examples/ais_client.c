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
enum { HEADER = 16, LEVEL = 5, OK = 1, READ_WRITE_CREATE = 7, ALL_REPLICAS = 1, SIZE = 1000 };

static const uint64_t NEVER = INT64_MAX;
static uint8_t out[4096], in[1 << 21]; /* fits the largest frame the daemon sends */
static const uint8_t *cursor;          /* the next byte of `in` to unpack */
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

static uint64_t get(const uint8_t *at, int bytes) {
    uint64_t value = 0;
    while (bytes--) value = value << 8 | at[bytes];
    return value;
}

/* Records are MessagePack. This writes the widest formats, and reads only what the replies need. */
static void pack(int format, uint64_t value, int bytes) { /* big-endian */
    put((uint64_t)format, 1);
    while (bytes--) put(value >> 8 * bytes, 1);
}

static void pack_array(uint64_t count) { pack(0xdd, count, 4); }

static void pack_number(uint64_t value) { pack(0xd3, value, 8); }

static void pack_text(const char *text) {
    pack(0xc6, strlen(text), 4);
    for (; *text; text++) put((uint8_t)*text, 1);
}

static uint64_t unpack(void) { /* an unsigned integer, or the length of a short array or a bin */
    uint64_t format = *cursor++, value = 0;
    if (format < 0x80) return format;
    if (format >> 4 == 9) return format & 15;
    if (format < 0xc4 || (format > 0xc6 && format < 0xcc) || format > 0xcf) fail("unexpected type");
    for (int bytes = 1 << (format & 3); bytes--;) value = value << 8 | *cursor++;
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

static void exchange(int expected_kind) { /* send the frame and read the response */
    size_t size = used;
    used = 0, put(size, 4);
    if (write(stream, out, size) != (ssize_t)size) fail("cannot send the request");
    for (;;) {
        read_all(in, HEADER);
        uint64_t length = get(in, 4);
        if (length < HEADER || length >= sizeof in) fail("invalid frame length");
        read_all(in + HEADER, length - HEADER);
        in[length] = 0, cursor = in + HEADER;
        if (in[4] == expected_kind) return;
        if (in[4] == GOODBYE) fail((char *)in + HEADER + 12); /* skip code and reason length */
    }                                                         /* ignore notifications */
}

static void call(void) { /* leave the cursor at the first field of the result */
    exchange(RESULT);
    unpack(); /* an array of code, reason, part and body */
    uint64_t code = unpack(), reason_size = unpack();
    if (code != OK) fail(strndup((const char *)cursor, reason_size));
    cursor += reason_size;
    unpack(), unpack();    /* skip the part and the size of the body */
    cursor += 2, unpack(); /* skip the message type and the number of fields */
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

    begin(HELLO, 0), put(0, 4), put(LEVEL, 8), put(LEVEL, 8); /* no release; a range of levels */
    exchange(WELCOME);
    begin(REQUEST, 1), put(OPEN_CHECKPOINT, 2);
    pack_array(7), pack_text(argv[2]), pack_number(READ_WRITE_CREATE);
    pack_array(6), pack_number(ALL_REPLICAS), pack_number(SIZE), pack_number(NEVER);
    pack_number(1), pack_number(SIZE), pack_number(0); /* one section, without an ID */
    pack_array(0), pack_array(0);      /* by default, the checkpoint is private and must be ours */
    pack_number(NEVER), pack_text(""); /* no timeout and no incarnation */
    call();
    uint64_t handle = unpack();

    begin(REQUEST, 2), put(OVERWRITE, 2);
    pack_array(3), pack_number(handle), pack_text(""), pack_text(argv[3]);
    call();
    begin(REQUEST, 3), put(READ, 2);
    pack_array(2), pack_number(handle), pack_array(1);
    pack_array(3), pack_text(""), pack_number(0), pack_number(NEVER); /* section, offset, size */
    call();
    unpack(); /* a list with one byte string */
    int length = (int)unpack();
    printf("%.*s\n", length, cursor);
    return 0;
}
