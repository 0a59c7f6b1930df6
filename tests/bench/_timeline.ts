/** Console output at the end of each boot stage, in order. */
const ENDS = [
  ["kernel", /Run \/init as init process/],
  ["early stage", /\[talos\] image /],
  ["machined", /\[talos\] initialize sequence: starting/],
  ["network", /service\[networkd\]\(Running\): Health check passed/],
  ["configuration", /\[talos\] task loadConfig .*: done/],
  ["certificate", /\[talos\] API certificate issued/],
] as const;

/**
 * Returns the duration of each boot stage in seconds of guest time, based on the console's
 * timestamps.
 */
export function stageDurations(console: string): Record<string, number> {
  const taken: Record<string, number> = {};
  let from = 0;
  for (const [name, end] of ENDS) {
    const line = console.split("\n").find((text) => end.test(text));
    const at = Number(/^\[\s*(\d+\.\d+)\]/.exec(line ?? "")?.[1]);
    if (Number.isNaN(at)) continue;
    taken[name] = Math.round((at - from) * 10) / 10;
    from = at;
  }
  return taken;
}

/** Returns the kernel command line in the console output. */
export function commandLine(console: string): string {
  const line = /Command line: (.*?)\r?\n/.exec(console)?.[1];
  if (line === undefined) throw new Error("Cannot compare: the console shows no command line");
  return line;
}
