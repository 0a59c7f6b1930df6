/* Asks machined to shut the machine down, or to reboot it when it is called as `reboot`. The kernel
 * runs both names (kernel/reboot.c), for example when Hyper-V asks for that or a sensor is too hot.
 * The kernel of the flavor `hardened` runs this program for every helper, with that one's name.
 * Only root may signal PID 1. cmd/machined/init/power.ts has the meaning of the signals. */
#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

int main(int count, char **arguments) {
  const char *name = program_invocation_short_name;
  if (strcmp(name, "poweroff") && strcmp(name, "reboot")) {
    fprintf(stderr, "Cannot run as %s: the name must be poweroff or reboot\n", name);
    return 2;
  }
  if (count > 1) {
    fprintf(stderr, "Cannot run %s with \"%s\": it takes no arguments\n", name, arguments[1]);
    return 2;
  }
  if (kill(1, strcmp(name, "reboot") == 0 ? SIGINT : SIGPWR) == 0) return 0;
  perror("Cannot signal machined");
  return 1;
}
