/* A file system that shows another folder, and logs each change to it.
 *
 * Usage: recorder FOLDER LOG MOUNTPOINT
 *
 * The kernel hands over every file operation, however a program has asked for it: by the C library,
 * a raw system call or asynchronous I/O. They are served one at a time, and logged before they are
 * answered. recording.py reads the log.
 */
#define FUSE_USE_VERSION 31
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fuse3/fuse.h>
#include <limits.h>
#include <sched.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

/* In the order of `Kind` in recording.py. */
enum kind { CREATE, WRITE, RESIZE, RENAME, LINK, UNLINK, MKDIR, RMDIR, SYNC };

static int log_file;
static char root[PATH_MAX];

/* The path in FOLDER, which is the working directory. */
static const char *inside(const char *path) { return path[1] ? path + 1 : "."; }

static int answer(long result) { return result < 0 ? -errno : (int)result; }

/* `number` is an offset or a size; `data` is what was written, or a second path. */
static void note(enum kind kind, const char *path, off_t number, const char *data, size_t size)
{
	uint64_t head[] = { kind, (uint64_t)number, strlen(path), size };
	struct iovec parts[] = { { head, sizeof head }, { (void *)path, head[2] }, { (void *)data, size } };
	if (writev(log_file, parts, 3) != (ssize_t)(sizeof head + head[2] + size)) {
		perror("recorder: log");
		exit(1);
	}
}

/* Logs under the name that an open file has now. Without a name it would not outlive its process. */
static void note_open(enum kind kind, int file, off_t number, const char *data, size_t size)
{
	char link[32], path[PATH_MAX] = "";
	struct stat found;
	snprintf(link, sizeof link, "/proc/self/fd/%d", file);
	if (fstat(file, &found) == 0 && found.st_nlink > 0 && readlink(link, path, sizeof path - 1) > 0) {
		note(kind, path + strlen(root) + 1, number, data, size);
	}
}

/* Logs a change of names if `result` says that it was made. */
static int changed(int result, enum kind kind, const char *path, const char *second)
{
	if (result == 0) {
		note(kind, inside(path), 0, second ? inside(second) : "", second ? strlen(inside(second)) : 0);
	}
	return answer(result);
}

static int on_mkdir(const char *path, mode_t mode) { return changed(mkdir(inside(path), mode), MKDIR, path, NULL); }

static int on_rmdir(const char *path) { return changed(rmdir(inside(path)), RMDIR, path, NULL); }

static int on_unlink(const char *path) { return changed(unlink(inside(path)), UNLINK, path, NULL); }

static int on_link(const char *from, const char *to) { return changed(link(inside(from), inside(to)), LINK, from, to); }

static int on_rename(const char *from, const char *to, unsigned flags)
{
	return flags ? -EINVAL : changed(rename(inside(from), inside(to)), RENAME, from, to);
}

static int on_open(const char *path, struct fuse_file_info *info)
{
	int file = open(inside(path), O_RDWR);
	info->fh = (uint64_t)file;
	return file < 0 ? -errno : 0;
}

static int on_create(const char *path, mode_t mode, struct fuse_file_info *info)
{
	int file = open(inside(path), O_RDWR | O_CREAT | O_EXCL, mode);
	info->fh = (uint64_t)file;
	return changed(file < 0 ? -1 : 0, CREATE, path, NULL);
}

static int on_release(const char *path, struct fuse_file_info *info) { return answer(close((int)info->fh)); }

static int on_read(const char *path, char *data, size_t size, off_t at, struct fuse_file_info *info)
{
	return answer(pread((int)info->fh, data, size, at));
}

static int on_write(const char *path, const char *data, size_t size, off_t at, struct fuse_file_info *info)
{
	ssize_t written = pwrite((int)info->fh, data, size, at);
	if (written > 0) {
		note_open(WRITE, (int)info->fh, at, data, (size_t)written);
	}
	return answer(written);
}

static int on_truncate(const char *path, off_t size, struct fuse_file_info *info)
{
	if ((info ? ftruncate((int)info->fh, size) : truncate(inside(path), size)) != 0) {
		return -errno;
	}
	if (info) {
		note_open(RESIZE, (int)info->fh, size, "", 0);
	} else {
		note(RESIZE, inside(path), size, "", 0);
	}
	return 0;
}

/* Only makes files longer. A loop device writes zeros if it cannot make a hole. */
static int on_fallocate(const char *path, int mode, off_t at, off_t size, struct fuse_file_info *info)
{
	if (mode != 0) {
		return -EOPNOTSUPP;
	}
	return lseek((int)info->fh, 0, SEEK_END) < at + size ? on_truncate(path, at + size, info) : 0;
}

static int on_fsync(const char *path, int is_data_only, struct fuse_file_info *info)
{
	note_open(SYNC, (int)info->fh, 0, "", 0);
	return 0;
}

static int on_getattr(const char *path, struct stat *found, struct fuse_file_info *info)
{
	return answer(info ? fstat((int)info->fh, found) : lstat(inside(path), found));
}

static int on_chmod(const char *path, mode_t mode, struct fuse_file_info *info)
{
	return answer(info ? fchmod((int)info->fh, mode) : chmod(inside(path), mode));
}

static int on_utimens(const char *path, const struct timespec times[2], struct fuse_file_info *info)
{
	return answer(info ? futimens((int)info->fh, times) : utimensat(AT_FDCWD, inside(path), times, 0));
}

static int on_statfs(const char *path, struct statvfs *found) { return answer(statvfs(".", found)); }

static int on_opendir(const char *path, struct fuse_file_info *info)
{
	int folder = open(inside(path), O_RDONLY | O_DIRECTORY);
	info->fh = (uint64_t)folder;
	return folder < 0 ? -errno : 0;
}

static int on_readdir(const char *path, void *list, fuse_fill_dir_t add, off_t at, struct fuse_file_info *info,
		      enum fuse_readdir_flags flags)
{
	DIR *folder = fdopendir(openat((int)info->fh, ".", O_RDONLY));
	if (folder == NULL) {
		return -errno;
	}
	for (struct dirent *each; (each = readdir(folder)) != NULL;) {
		add(list, each->d_name, NULL, 0, 0);
	}
	return answer(closedir(folder));
}

static void *on_init(struct fuse_conn_info *connection, struct fuse_config *config)
{
	connection->want &= ~(unsigned)FUSE_CAP_ATOMIC_O_TRUNC; /* so that `on_truncate` is called */
	config->hard_remove = config->nullpath_ok = 1;          /* open files may be removed */
	/* Disks will be mounted on top of this file system. If this process were the last one in their
	 * namespace, its exit would unmount them, and wait for its own answers for ever. */
	if (unshare(CLONE_NEWNS) != 0) {
		perror("recorder: unshare");
		exit(1);
	}
	return NULL;
}

int main(int count, char **words)
{
	static const struct fuse_operations operations = {
		.init = on_init, .getattr = on_getattr, .chmod = on_chmod, .utimens = on_utimens,
		.statfs = on_statfs, .mkdir = on_mkdir, .rmdir = on_rmdir, .unlink = on_unlink,
		.link = on_link, .rename = on_rename, .open = on_open, .create = on_create,
		.release = on_release, .read = on_read, .write = on_write, .truncate = on_truncate,
		.fallocate = on_fallocate, .fsync = on_fsync, .opendir = on_opendir,
		.readdir = on_readdir, .releasedir = on_release,
	};
	if (count != 4) {
		fputs("usage: recorder FOLDER LOG MOUNTPOINT\n", stderr);
		return 2;
	}
	prctl(PR_SET_PDEATHSIG, SIGKILL);
	log_file = open(words[2], O_WRONLY | O_CREAT | O_TRUNC, 0600);
	if (log_file < 0 || realpath(words[1], root) == NULL || chdir(root) != 0) {
		perror("recorder");
		return 1;
	}
	struct fuse_args arguments = FUSE_ARGS_INIT(1, words);
	struct fuse *fuse = fuse_new(&arguments, &operations, sizeof operations, NULL);
	return fuse == NULL || fuse_mount(fuse, words[3]) != 0 || fuse_loop(fuse) != 0;
}
