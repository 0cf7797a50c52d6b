/*
 * delay_switch - an Ethernet switch with a fixed delay, for kernels without netem.
 *
 *   delay_switch HOSTS DELAY_US
 *
 * It creates the TAP devices tap1 to tapHOSTS, and sends an IPv4 frame for X.X.X.N to tapN. It exits at
 * end of input. The tests' delay_line.py cannot serve here: Python needs longer for a frame than the
 * delays of a local network.
 */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/if_ether.h>
#include <linux/if_tun.h>
#include <net/if.h>
#include <poll.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NS 1000000000ull
enum { HOSTS_MAX = 64, QUEUE_FRAMES = 4096, FRAME_BYTES_MAX = 1600 };
enum { ETHERTYPE_OFFSET = 12, DESTINATION_HOST_OFFSET = 33 };

struct frame {
	uint64_t due_ns;
	ssize_t size;
	unsigned char data[FRAME_BYTES_MAX];
};

static struct frame queue[QUEUE_FRAMES];
static uint64_t head, tail, delay_ns;
static int hosts;
static struct pollfd ports[1 + HOSTS_MAX] = { { .fd = STDIN_FILENO, .events = POLLIN } };

static uint64_t now_ns(void)
{
	struct timespec now;

	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * SECOND_NS + now.tv_nsec;
}

static void open_port(int n)
{
	struct ifreq request = { .ifr_flags = IFF_TAP | IFF_NO_PI };

	snprintf(request.ifr_name, IFNAMSIZ, "tap%d", n);
	ports[n] = (struct pollfd){ .fd = open("/dev/net/tun", O_RDWR | O_NONBLOCK), .events = POLLIN };
	if (ioctl(ports[n].fd, TUNSETIFF, &request))
		err(1, "%s", request.ifr_name);
}

/* Like a real switch, this one drops what a port cannot take. */
static void transmit(int n, const struct frame *frame)
{
	ssize_t written = write(ports[n].fd, frame->data, frame->size);

	(void)written;
}

static void receive(int n)
{
	struct frame *frame = &queue[tail % QUEUE_FRAMES];

	frame->size = read(ports[n].fd, frame->data, FRAME_BYTES_MAX);
	if (frame->size <= DESTINATION_HOST_OFFSET)
		return;
	int type = frame->data[ETHERTYPE_OFFSET] << 8 | frame->data[ETHERTYPE_OFFSET + 1];
	int destination = frame->data[DESTINATION_HOST_OFFSET];

	if (type == ETH_P_ARP) {
		for (int other = 1; other <= hosts; other++)
			if (other != n)
				transmit(other, frame);
	} else if (type == ETH_P_IP && destination >= 1 && destination <= hosts && tail - head < QUEUE_FRAMES - 1) {
		frame->due_ns = now_ns() + delay_ns;
		tail++;
	}
}

static void wait_for_work(void)
{
	uint64_t now = now_ns(), due = queue[head % QUEUE_FRAMES].due_ns;
	uint64_t left = due > now ? due - now : 0;
	struct timespec wait = { left / SECOND_NS, left % SECOND_NS };

	ppoll(ports, 1 + hosts, head < tail ? &wait : NULL, NULL);
}

int main(int argc, char **argv)
{
	if (argc != 3 || (hosts = atoi(argv[1])) < 1 || hosts > HOSTS_MAX)
		errx(2, "usage: delay_switch HOSTS DELAY_US");
	delay_ns = atol(argv[2]) * 1000;
	for (int n = 1; n <= hosts; n++)
		open_port(n);
	if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){ 99 }))
		err(1, "the delay would depend on the load");
	puts("ready");
	fflush(stdout);
	for (wait_for_work(); !ports[0].revents; wait_for_work()) {
		for (int n = 1; n <= hosts; n++)
			if (ports[n].revents)
				receive(n);
		while (head < tail && queue[head % QUEUE_FRAMES].due_ns <= now_ns()) {
			const struct frame *frame = &queue[head++ % QUEUE_FRAMES];

			transmit(frame->data[DESTINATION_HOST_OFFSET], frame);
		}
	}
	return 0;
}
