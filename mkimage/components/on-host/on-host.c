/* Runs the host's program of the name under which it is called. The kubelet's container has it in
 * place of the programs of extensions, whose libraries and files exist only on the host. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int count, char **arguments) {
  const char *name = program_invocation_short_name;
  int host = open("/proc/1/ns/mnt", O_RDONLY | O_CLOEXEC);
  if (host >= 0 && setns(host, CLONE_NEWNS) == 0 && setenv("PATH", "/usr/sbin:/usr/bin", 1) == 0) {
    execvp(name, arguments);
  }
  fprintf(stderr, "Cannot run %s on the host: %s\n", name, strerror(errno));
  return 127;
}
