import assert from "node:assert/strict";
import { layoutTest } from "./testing.ts";
import { WATCHDOG, Watchdog } from "./watchdog.ts";

// Starting the watchdog of this host could restart it. Boot tests cover this in a virtual machine.
layoutTest("WATCHDOG", ["linux/watchdog.h"], {
  "WDIOC_KEEPALIVE": WATCHDOG.WDIOC_KEEPALIVE,
  "WDIOC_SETTIMEOUT": WATCHDOG.WDIOC_SETTIMEOUT,
  "WDIOC_GETTIMEOUT": WATCHDOG.WDIOC_GETTIMEOUT,
});

Deno.test("Watchdog.arm() throws ENOENT without a watchdog", () => {
  assert.throws(() => Watchdog.arm("/dev/nowhere"), { code: "ENOENT", subject: "/dev/nowhere" });
});

Deno.test("Watchdog.feed() throws ENOTTY for a file that is not a watchdog", async () => {
  const path = await Deno.makeTempFile();
  using watchdog = Watchdog.arm(path);
  assert.throws(() => watchdog.feed(), { syscall: "ioctl WDIOC_KEEPALIVE", code: "ENOTTY" });
  await Deno.remove(path);
});
