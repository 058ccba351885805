/* A preloaded library that hangs one thread as it opens an image for reading. It does so once, in the
 * first process whose local rank plus 1 is the number in the file that HANG_FILE names. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef int open_function(const char *, int, ...);

static open_function *real(void)
{
    return (open_function *)dlsym(RTLD_NEXT, "open64");
}

static void hang(void)
{
    const char *path = getenv("HANG_FILE"), *rank = getenv("FINETUNE_LOCAL_RANK");
    char number[16] = "", taken[4096];
    int file;

    if (path == NULL || rank == NULL || (file = real()(path, O_RDONLY)) < 0)
        return;
    if (read(file, number, sizeof(number) - 1) > 0 && atoi(number) == atoi(rank) + 1) {
        snprintf(taken, sizeof(taken), "%s.taken", path);
        if (real()(taken, O_CREAT | O_EXCL | O_WRONLY, 0600) >= 0)
            for (;;)
                pause();
    }
    close(file);
}

int open64(const char *path, int flags, ...)
{
    const char *extension = strrchr(path, '.');
    va_list rest;
    int mode;

    va_start(rest, flags);
    mode = flags & O_CREAT ? va_arg(rest, int) : 0;
    va_end(rest);
    if ((flags & O_ACCMODE) == O_RDONLY && extension != NULL && strcmp(extension, ".jpg") == 0)
        hang();
    return real()(path, flags, mode);
}
