/*
 * An LD_PRELOAD library that delays fsync and fdatasync while /run/slow-disk exists.
 * It creates /run/slow-disk-used when it delays a call.
 */
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#define DELAY_SECONDS 5

static int delayed(long number, int fd)
{
	if (access("/run/slow-disk", F_OK) == 0) {
		close(creat("/run/slow-disk-used", 0600));
		sleep(DELAY_SECONDS);
	}
	return (int)syscall(number, fd);
}

int fsync(int fd)
{
	return delayed(SYS_fsync, fd);
}

int fdatasync(int fd)
{
	return delayed(SYS_fdatasync, fd);
}
