/* Loads the kernel modules for a name that the kernel requests, such as "fs-nfs". The kernel runs it as
 * `modprobe -q -- NAME` (kernel/module/kmod.c). Only root may load modules.
 *
 * Each line of the index has a pattern for names and the files of its modules in load order, separated by
 * tabs. Options follow a file after a space. mkimage/module_set.ts writes it. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/utsname.h>
#include <unistd.h>

/* Writes an error to the kernel log, since there is nobody to read the output of this program. */
static void report(const char *file) {
  int error = errno;
  int log = open("/dev/kmsg", O_WRONLY | O_CLOEXEC);
  if (log < 0) return;
  dprintf(log, "modprobe: cannot load %s: %s\n", file, strerror(error));
  close(log);
}

static char cmdline[4096];

/* Returns the length of "module." if a word starts with it, else 0. `name` is that of a file. */
static size_t prefix(const char *word, const char *name) {
  for (size_t at = 0; name[at]; at++) {
    if ((word[at] == '-' ? '_' : word[at]) != (name[at] == '-' ? '_' : name[at])) break;
    if (name[at] == '.') return at + 1;
  }
  return 0;
}

/* Appends the kernel arguments for a module to `options`, like lib/kmod/arguments.ts. */
static void add_arguments(char *options, const char *name) {
  for (const char *word = cmdline, *end; *(word += strspn(word, " \t\n")); word = end) {
    int quoted = 0;
    for (end = word; *end && (quoted || !strchr(" \t\n", *end)); end++) quoted ^= *end == '"';
    if (end - word == 2 && !strncmp(word, "--", 2)) return;
    int quote = *word == '"';
    size_t length = prefix(word + quote, name);
    if (!length) continue;
    strcat(options, quote ? " \"" : " ");
    strncat(options, word + quote + length, end - word - quote - length);
  }
}

/* The flag of finit_module(2) that lets the kernel unpack a module. */
#define COMPRESSED_FILE 4

/* Returns 0 if the module is loaded afterwards, else the error. */
static int insert(const char *file, const char *options) {
  int module = open(file, O_RDONLY | O_CLOEXEC);
  if (module < 0) return errno;
  int flags = strstr(file, ".ko.xz") ? COMPRESSED_FILE : 0;
  int error = syscall(SYS_finit_module, module, options, flags) ? errno : 0;
  close(module);
  return error == EEXIST ? 0 : error;
}

/* Loads one file. Leaves out kernel arguments that its module rejects; the kernel logs those. */
static int load(char *entry) {
  char *file = strsep(&entry, " ");
  const char *defaults = entry ? entry : "";
  char options[2 * sizeof cmdline];
  snprintf(options, sizeof cmdline, "%s", defaults);
  add_arguments(options, basename(file));
  int error = insert(file, options);
  int invalid = error == EINVAL || error == ERANGE || error == ENOSPC;
  if (invalid && strcmp(options, defaults)) error = insert(file, defaults);
  errno = error;
  /* The index also has the modules of extensions that this node does not run. */
  if (error && error != ENOENT) report(file);
  return error;
}

int main(int count, char **arguments) {
  struct utsname kernel;
  char directory[PATH_MAX];
  if (count < 2 || uname(&kernel)) return 2;
  char *name = arguments[count - 1];
  for (char *at = name; (at = strchr(at, '-'));) *at = '_';
  snprintf(directory, sizeof directory, "/usr/lib/modules/%s", kernel.release);
  FILE *index = chdir(directory) ? NULL : fopen("requests", "re");
  if (!index) {
    report(directory);
    return 2;
  }
  FILE *arguments_file = fopen("/proc/cmdline", "re");
  if (arguments_file && !fgets(cmdline, sizeof cmdline, arguments_file)) *cmdline = '\0';
  char *line = NULL;
  size_t size = 0;
  /* Several modules may offer the same cipher. One that does not support this processor is no error. */
  int result = 1;
  while (getline(&line, &size, index) > 0) {
    line[strcspn(line, "\n")] = '\0';
    char *rest = line;
    char *pattern = strsep(&rest, "\t");
    if (fnmatch(pattern, name, 0)) continue;
    int failed = 0;
    for (char *file; !failed && (file = strsep(&rest, "\t"));) failed = load(file);
    if (!failed) result = 0;
  }
  return result;
}
