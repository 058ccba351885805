/* A preloaded library that simulates a slow disk. It delays each fsync and fdatasync by the
 * milliseconds in the file that SYNC_DELAY_FILE names. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

static long milliseconds(void)
{
    const char *path = getenv("SYNC_DELAY_FILE");
    FILE *file = path ? fopen(path, "r") : NULL;
    long number;

    if (file == NULL)
        return 0;
    if (fscanf(file, "%ld", &number) != 1)
        number = 0;
    fclose(file);
    return number;
}

static void delay(void)
{
    const struct timespec slice = { 0, 10 * 1000000 };

    for (long waited = 0; waited < milliseconds(); waited += 10)
        nanosleep(&slice, NULL);
}

int fsync(int file)
{
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fsync");

    delay();
    return real(file);
}

int fdatasync(int file)
{
    int (*real)(int) = (int (*)(int))dlsym(RTLD_NEXT, "fdatasync");

    delay();
    return real(file);
}
