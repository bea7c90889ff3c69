/* Replaces fsync and fdatasync. The length of the file $SLOW_DISK is the milliseconds that a sync
 * takes, and may change while a sync waits. Without that file, every sync fails. */
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum { STEP_MS = 10 };

int fsync(int descriptor) {
    (void)descriptor;
    const char *path = getenv("SLOW_DISK");
    struct stat control;
    for (off_t waited_ms = 0; path && stat(path, &control) == 0; waited_ms += STEP_MS) {
        if (waited_ms >= control.st_size) {
            return 0;
        }
        usleep(STEP_MS * 1000);
    }
    errno = EROFS;
    return -1;
}

int fdatasync(int descriptor) {
    return fsync(descriptor);
}
