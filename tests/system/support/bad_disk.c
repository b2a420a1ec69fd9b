// bad_disk IMAGE FILE: mounts IMAGE on FILE, for a loop device. A block that begins with MARK cannot
// be read until it is overwritten. The file `failures` grows by one byte for each failed read.
#define FUSE_USE_VERSION 31
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse.h>
#include <string.h>
#include <unistd.h>

#define MARK "<bad sector>"
#define BLOCK_BYTES 4096

static int image, failures;

static int get_attributes(const char *path, struct stat *to, struct fuse_file_info *file) {
    return fstat(image, to);
}

static int open_disk(const char *path, struct fuse_file_info *file) {
    file->direct_io = 1;
    return 0;
}

static int read_disk(const char *path, char *to, size_t bytes, off_t at, struct fuse_file_info *file) {
    for (off_t block = at - at % BLOCK_BYTES; block < at + (off_t)bytes; block += BLOCK_BYTES) {
        char start[sizeof MARK - 1] = "";
        if (pread(image, start, sizeof start, block) < 0) return -errno;
        if (memcmp(start, MARK, sizeof start) == 0) return write(failures, "x", 1) < 0 ? -errno : -EIO;
    }
    return pread(image, to, bytes, at);
}

static int write_disk(const char *path, const char *from, size_t bytes, off_t at, struct fuse_file_info *file) {
    return pwrite(image, from, bytes, at);
}

int main(int count, char **arguments) {
    struct fuse_operations disk = {
        .getattr = get_attributes, .open = open_disk, .read = read_disk, .write = write_disk,
    };
    if (count != 3) return 64;
    image = open(arguments[1], O_RDWR);
    failures = open("failures", O_WRONLY | O_CREAT | O_APPEND, 0600);
    arguments[1] = arguments[0];
    return image < 0 || failures < 0 || fuse_main(count - 1, arguments + 1, &disk, NULL);
}
