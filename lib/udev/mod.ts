/**
 * The rules of udev(7) that set the owner, the group, the mode, a link or an attribute of a device.
 *
 * @module
 */

/** A device in /sys. */
export interface UdevDevice {
  /** Such as `ttyUSB0`. */
  readonly name: string;
  parent(): UdevDevice | undefined;
  /** Returns the content of a file in its directory, or the last part of the target of a link. */
  attribute(name: string): Promise<string | undefined>;
}

/** What rules set for a device. Links are relative to /dev. */
export interface DeviceAccess {
  uid?: number;
  gid?: number;
  mode?: number;
  links: string[];
}

type Test = (device: UdevDevice) => Promise<boolean>;

export interface UdevRule {
  readonly own: Test[];
  /** All of these must hold for the device, or for the same one of its ancestors. */
  readonly inherited: Test[];
  readonly sets: DeviceAccess;
  replacesLinks: boolean;
  /** The values to write, by the paths of their files in the directory of the device. */
  readonly attributes: Map<string, string>;
  /** The conditions on `SUBSYSTEM` again. With them, a search can skip most of /sys. */
  readonly subsystemTests: ((subsystem: string) => boolean)[];
}

/** Returns a variable that the kernel has for a device, such as `DEVNAME`. */
export async function kernelVariable(device: UdevDevice, name: string): Promise<string> {
  const lines = (await device.attribute("uevent"))?.split("\n");
  return lines?.find((line) => line.startsWith(`${name}=`))?.slice(name.length + 1) ?? "";
}

type Read = (device: UdevDevice, argument: string) => string | Promise<string | undefined>;

/** The keys that a rule can compare. Those with an S at the end also look at ancestors. */
const MATCHES: readonly (readonly [RegExp, Read])[] = [
  [/^ACTION$/, () => "add"],
  [/^KERNELS?$/, ({ name }) => name],
  [/^SUBSYSTEMS?$/, async (device) => await device.attribute("subsystem") ?? ""],
  [/^DRIVERS?$/, async (device) => await device.attribute("driver") ?? ""],
  [/^ATTRS?\{\w[\w/-]*\}$/, (device, name) => device.attribute(name)],
  // Variables such as ID_SERIAL come from programs of udev.
  [/^ENV\{(DEVTYPE|MAJOR|MINOR|PARTN|PARTNAME)\}$/, kernelVariable],
];

const PAIR = /[\s,]*(([A-Z_]+)(?:\{([^}]*)\})?)\s*([=!+:-]?=)\s*"([^"]*)"[\s,]*/gy;

/** Parses a rule on each line. @throws {SyntaxError} for one that is invalid or not supported */
export function parseUdevRules(text: string): UdevRule[] {
  // Talos joins the lines of an item, so one that ends with a comma continues, too.
  return text.replace(/^[ \t]*#.*$/gm, "").replace(/\\\n|(?<=,)[ \t]*\n/g, " ").split("\n")
    .map((line) => line.trim()).filter((line) => line !== "").map(parseRule);
}

/** Assignments that another setting replaces, with the remedy. */
const REPLACED: readonly (readonly [RegExp, string])[] = [
  [
    /^NAME[+:]?="/,
    "to refer to a network interface by a stable name, use a LinkAliasConfig or a " +
    "deviceSelector; for other devices, use SYMLINK+=",
  ],
  [/^SYSCTL\{[^}]*\}="/, "use machine.sysctls"],
  [/^RUN\b[^"]*"(\S*\/)?ethtool /, "instead of running ethtool, use an EthernetConfig document"],
  [/^RUN\b[^"]*"(\S*\/)?(modprobe|kmod load) /, "use machine.kernel.modules"],
];

function parseRule(line: string): UdevRule {
  if (line.replace(PAIR, "") !== "") {
    throw new SyntaxError('expected a rule such as KERNEL=="uinput", MODE="0660"');
  }
  // These come first, because correcting the rule's conditions would not help.
  for (const [, key, , , operator, value] of line.matchAll(PAIR)) {
    const [, remedy] = REPLACED.find(([form]) => form.test(`${key}${operator}"${value}`)) ?? [];
    if (remedy) throw new SyntaxError(`${key}${operator} is not supported; ${remedy}`);
  }
  const rule: UdevRule = {
    own: [],
    inherited: [],
    sets: { links: [] },
    replacesLinks: false,
    attributes: new Map(),
    subsystemTests: [],
  };
  for (const [, key = "", name = "", argument = "", operator, value = ""] of line.matchAll(PAIR)) {
    if (name === "ATTR" && operator === "=") {
      checkAttribute(argument, value);
      rule.attributes.set(argument, value);
      continue;
    }
    if (operator !== "==" && operator !== "!=") {
      assign(rule, `${key}${operator}`, value);
      continue;
    }
    const [, read] = MATCHES.find(([known]) => known.test(key)) ?? [];
    if (!read) {
      throw new SyntaxError(
        `${key}${operator} is not supported; compare KERNEL, SUBSYSTEM, DRIVER, ATTR or ATTRS`,
      );
    }
    const pattern = globPattern(value);
    const holds = (found?: string) =>
      found !== undefined && pattern.test(found.trimEnd()) === (operator === "==");
    if (key === "ACTION" && !holds("add")) {
      throw new SyntaxError(`ACTION${operator}"${value}" is not supported; use ACTION=="add"`);
    }
    if (key === "SUBSYSTEM") rule.subsystemTests.push(holds);
    const tests = name.endsWith("S") ? rule.inherited : rule.own;
    tests.push(async (device) => holds(await read(device, argument)));
  }
  if (rule.own.length + rule.inherited.length > 0) return rule;
  throw new SyntaxError('the rule would change all devices; add a condition such as KERNEL=="sdb"');
}

function checkAttribute(name: string, value: string): void {
  if (!/^\w[\w.:-]*(\/\w[\w.:-]*)*$/.test(name)) {
    throw new SyntaxError(`ATTR{${name}}: expected a device attribute, such as queue/scheduler`);
  }
  if (/[%$]/.test(value)) {
    throw new SyntaxError(`ATTR{${name}}="${value}": expected a fixed value, without % or $`);
  }
}

/** A relative path without dot segments, outside of the directories that the node manages. */
const LINK = /^(?!(disk|serial)\/by-|shm\/|fd\/|\/)(?!(.*\/)?(%n)*[./])([\w.:+@/-]|%[kn])+$/;

function assign(rule: UdevRule, assignment: string, value: string): void {
  const expect = (holds: boolean, what: string) => {
    if (!holds) throw new SyntaxError(`${assignment}"${value}": expected ${what}`);
  };
  if (assignment === "OWNER=" || assignment === "GROUP=") {
    expect(
      /^(\d{1,9}|root)$/.test(value),
      "a numeric ID, because nodes have no user or group names",
    );
    rule.sets[assignment === "OWNER=" ? "uid" : "gid"] = Number(value) || 0;
  } else if (assignment === "MODE=") {
    expect(/^0?[0-7]{3}$/.test(value), "a mode such as 0660");
    rule.sets.mode = parseInt(value, 8);
  } else if (assignment === "SYMLINK+=" || assignment === "SYMLINK=") {
    const links = value.replaceAll("$kernel", "%k").replaceAll("$number", "%n").split(/ +/);
    expect(links.every((link) => LINK.test(link)), "a new name in /dev, such as radio%n");
    rule.sets.links.push(...links);
    rule.replacesLinks ||= assignment === "SYMLINK=";
  } else {
    const runsProgram = /^(RUN|PROGRAM)\b/.test(assignment);
    throw new SyntaxError(
      `${assignment} is not supported, only OWNER=, GROUP=, MODE=, SYMLINK+= and ATTR{}=; ` +
        (runsProgram ? "remove it, or run the program in a DaemonSet" : "remove it"),
    );
  }
}

const WILDCARDS: Readonly<Record<string, string>> = { "*": ".*", "?": ".", "[!": "[^" };

function globPattern(glob: string): RegExp {
  const source = glob.trimEnd().replace(/\*+/g, "*")
    .replace(/\[!|(?<!\[)\^|[*?.+$(){}\\]/g, (one) => WILDCARDS[one] ?? `\\${one}`);
  return new RegExp(`^(?:${source})$`);
}

/** Returns what the rules set for a device. Later rules win. */
export async function deviceAccess(
  rules: readonly UdevRule[],
  device: UdevDevice,
): Promise<DeviceAccess> {
  let access: DeviceAccess = { links: [] };
  const number = /\d*$/.exec(device.name)![0];
  for (const rule of rules) {
    if (!await matchesDevice(rule, device)) continue;
    const { sets, replacesLinks } = rule;
    const links = sets.links.map((one) =>
      one.replaceAll("%k", device.name).replaceAll("%n", number)
    );
    access = { ...access, ...sets, links: [...replacesLinks ? [] : access.links, ...links] };
  }
  return access;
}

export async function matchesDevice(
  { own, inherited }: UdevRule,
  device: UdevDevice,
): Promise<boolean> {
  let at = await passes(own, device) ? device : undefined;
  while (at && !await passes(inherited, at)) at = at.parent();
  return at !== undefined;
}

async function passes(tests: readonly Test[], device: UdevDevice): Promise<boolean> {
  for (const test of tests) if (!await test(device)) return false;
  return true;
}
