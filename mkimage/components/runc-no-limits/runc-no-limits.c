/* Runs runc without the resource limits of the container. For nodes in containers whose host gives
 * them no cgroup controllers: runc fails there for each limit, and containerd always sets some.
 *
 * It renames the key "resources" in the config.json of the bundle. runc ignores unknown keys. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

/* Cannot occur within a JSON string, where quotes are escaped. */
static const char KEY[] = "\"resources\":{";

static int hide_resources(const char *bundle) {
  int directory = open(bundle, O_PATH | O_CLOEXEC);
  int file = directory < 0 ? -1 : openat(directory, "config.json", O_RDWR | O_CLOEXEC);
  struct stat info;
  if (file < 0 || fstat(file, &info) < 0) return -1;
  char *text = mmap(NULL, info.st_size, PROT_READ, MAP_PRIVATE, file, 0);
  if (text == MAP_FAILED) return -1;
  char *key = memmem(text, info.st_size, KEY, sizeof KEY - 1);
  return key && pwrite(file, "_", 1, key + 1 - text) != 1 ? -1 : 0;
}

int main(int count, char **args) {
  for (int i = 1; i + 1 < count; i++) {
    if (strcmp(args[i], "--bundle") == 0 && hide_resources(args[i + 1]) < 0) {
      perror("Cannot remove the limits from config.json");
      return 1;
    }
  }
  execv("/usr/bin/runc", args);
  perror("Cannot run /usr/bin/runc");
  return 1;
}
