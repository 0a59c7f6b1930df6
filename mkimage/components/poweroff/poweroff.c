/* Asks machined to shut the machine down, or to reboot it when it is called as `reboot`. The kernel
 * runs both names (kernel/reboot.c), for example when Hyper-V asks for that or a sensor is too hot.
 * The kernel of the flavor `hardened` runs this program for every helper, with that one's name.
 * QEMU's guest agent runs it as `shutdown -h -P|-H|-r +0 MESSAGE`. Signalling PID 1 needs root or
 * CAP_KILL. cmd/machined/init/power.ts has the meaning of the signals. */
#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

static int equals(const char *a, const char *b) {
  return strcmp(a, b) == 0;
}

int main(int count, char **arguments) {
  const char *name = program_invocation_short_name;
  int reboots = equals(name, "reboot");
  if (equals(name, "shutdown")) {
    int at = 1;
    for (; at < count; at++) {
      const char *flag = arguments[at];
      if (equals(flag, "-r")) reboots = 1;
      else if (!equals(flag, "-h") && !equals(flag, "-H") && !equals(flag, "-P")) break;
    }
    if (at == count || !(equals(arguments[at], "+0") || equals(arguments[at], "now"))) {
      fprintf(stderr, "Cannot run shutdown: it takes only -h, -H, -P, -r and the time +0\n");
      return 2;
    }
  } else if (!reboots && !equals(name, "poweroff")) {
    fprintf(stderr, "Cannot run as %s: the name must be poweroff, reboot or shutdown\n", name);
    return 2;
  } else if (count > 1) {
    fprintf(stderr, "Cannot run %s with \"%s\": it takes no arguments\n", name, arguments[1]);
    return 2;
  }
  if (kill(1, reboots ? SIGINT : SIGPWR) == 0) return 0;
  perror("Cannot signal machined");
  return 1;
}
