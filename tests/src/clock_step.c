/* A preloaded library that shifts the wall clock by the seconds in the file that CLOCK_STEP_FILE names,
 * as setting the clock would. The file is read at most ten times a second. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/time.h>
#include <time.h>

typedef int clock_function(clockid_t, struct timespec *);

static clock_function *real(void)
{
    static _Atomic(clock_function *) found;

    if (found == NULL)
        found = (clock_function *)dlsym(RTLD_NEXT, "clock_gettime");
    return found;
}

static long step(void)
{
    static atomic_long seconds, next;
    struct timespec now;
    long tenths;

    if (real()(CLOCK_MONOTONIC, &now) != 0)
        return seconds;
    tenths = now.tv_sec * 10 + now.tv_nsec / 100000000;
    if (tenths >= next) {
        const char *path = getenv("CLOCK_STEP_FILE");
        FILE *file = path ? fopen(path, "r") : NULL;
        long number;

        next = tenths + 1;
        if (file != NULL) {
            if (fscanf(file, "%ld", &number) == 1)
                seconds = number;
            fclose(file);
        }
    }
    return seconds;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    int result = real()(clock, time);

    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += step();
    return result;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone)
{
    struct timespec now;

    (void)zone;
    if (clock_gettime(CLOCK_REALTIME, &now) != 0)
        return -1;
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *into)
{
    struct timespec now = { 0, 0 };

    clock_gettime(CLOCK_REALTIME, &now);
    if (into != NULL)
        *into = now.tv_sec;
    return now.tv_sec;
}
