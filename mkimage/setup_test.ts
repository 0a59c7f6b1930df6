// @size ci
// @isolated It changes the environment.
import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { HOST_ARCH } from "$lib/arch/mod.ts";
import { exists, tempDir } from "$lib/files/mod.ts";
import { testProgram } from "$lib/files/test_programs.ts";
import { hashFile } from "./files.ts";
import { installPackages, REQUIREMENTS, USUAL_PURPOSES } from "./setup.ts";
import { unpackTestPrograms } from "./test_programs.ts";
import { isOnPath, run, simulateInstall } from "./tools.ts";

function test(name: string, missing: string | false, fn: () => Promise<void>): void {
  Deno.test({ name: missing ? `${name} (needs ${missing})` : name, ignore: Boolean(missing), fn });
}

const withoutApt = !await isOnPath("apt-get") && "apt-get";
const withoutRoot = withoutApt || (Deno.uid() !== 0 && "root");

/** The test archive. Like the real chrony, this one replaces the time service. */
const PACKAGES = [
  {
    name: "chrony",
    fields: ["Conflicts: time-service", "Depends: libclock"],
    path: "usr/sbin/chronyd",
    text: '#!/bin/sh\ncat "${LD_LIBRARY_PATH%%:*}/libclock"; echo " $1"\n',
  },
  { name: "clock-setter", fields: ["Conflicts: time-service"], path: "usr/bin/set", text: "" },
  { name: "libclock", fields: [], path: `usr/lib/${HOST_ARCH.triplet}/libclock`, text: "tick" },
];

function stanza(name: string, ...fields: string[]): string {
  const common = ["Version: 1", "Architecture: all", "Maintainer: test", "Description: test"];
  return [`Package: ${name}`, ...common, ...fields, ""].join("\n");
}

async function writeFile(path: string, text: string): Promise<void> {
  await Deno.mkdir(dirname(path), { recursive: true, mode: 0o755 });
  await Deno.writeTextFile(path, text, { mode: 0o755 });
}

/**
 * Points the real apt at an archive of `PACKAGES`, and at a system that has only `time-service`.
 * Instead of dpkg, it runs a script that records its arguments.
 */
async function testSystem(): Promise<{ dpkgCalls(): Promise<string> } & AsyncDisposable> {
  const all = new AsyncDisposableStack();
  const { path: root } = all.use(await tempDir());
  const index: string[] = [];
  for (const { name, fields, path, text } of PACKAGES) {
    await writeFile(join(root, name, "DEBIAN/control"), stanza(name, ...fields));
    await writeFile(join(root, name, path), text);
    const file = join(root, `${name}.deb`);
    await run("dpkg-deb", ["--build", join(root, name), file]);
    const { sha256 } = await hashFile(file);
    const { size } = await Deno.stat(file);
    const location = [`Filename: ./${name}.deb`, `Size: ${size}`, `SHA256: ${sha256}`];
    index.push(stanza(name, ...fields, ...location));
  }
  const calls = join(root, "calls");
  await writeFile(join(root, "Packages"), index.join("\n"));
  await writeFile(join(root, "etc/apt/sources.list"), `deb [trusted=yes] copy:${root} ./\n`);
  await writeFile(join(root, "status"), stanza("time-service", "Status: install ok installed"));
  await writeFile(join(root, "dpkg"), `#!/bin/sh\necho "$*" >>'${calls}'\n`);
  for (const path of ["lib/apt/lists/partial", "cache/apt/archives/partial", "log/apt"]) {
    await Deno.mkdir(join(root, "var", path), { recursive: true });
  }
  await writeFile(
    join(root, "apt.conf"),
    `Dir "${root}"; Dir::State::status "${root}/status"; Dir::Bin::dpkg "${root}/dpkg";\n` +
      'APT::Sandbox::User "root";\n',
  );
  Deno.env.set("APT_CONFIG", join(root, "apt.conf"));
  Deno.env.set("MKIMAGE_CACHE", join(root, "cache"));
  all.defer(() => Deno.env.delete("APT_CONFIG"));
  return Object.assign(all, { dpkgCalls: () => Deno.readTextFile(calls) });
}

const CHANGE = /--(unpack|remove)/;

test("installPackages() names the packages that it installs", withoutRoot, async () => {
  await using system = await testSystem();
  const lines: string[] = [];
  const needed = [{ probe: "/nonexistent", package: "libclock" }];
  // The script in place of dpkg installs nothing.
  await assert.rejects(installPackages(needed, (line) => lines.push(line)), /after installing/);
  assert.deepEqual(lines, ["installing libclock, with any missing dependencies"]);
  assert.match(await system.dpkgCalls(), /--unpack .*libclock/);
});

test("installPackages() stops and names what apt would remove", withoutRoot, async () => {
  await using system = await testSystem();
  const needed = [{ probe: "/nonexistent", package: "clock-setter" }];
  await assert.rejects(installPackages(needed, () => {}), /apt would remove time-service\./);
  assert.doesNotMatch(await system.dpkgCalls(), CHANGE);
});

test("unpackTestPrograms() provides a daemon without installing it", withoutApt, async () => {
  await using system = await testSystem();
  assert.equal(testProgram("chronyd"), "chronyd");
  const lines: string[] = [];
  await unpackTestPrograms((line) => lines.push(line));
  assert.equal(await run(testProgram("chronyd"), ["tock"]), "tick tock\n");
  assert.doesNotMatch(await system.dpkgCalls(), CHANGE);
  assert.match(lines[0] ?? "", /^unpacking chrony, .* into the cache$/);
  // The archive has none of the other packages.
  assert.match(lines.join("\n"), /need rsyslogd will be skipped .*Unable to locate package/);
});

/** Matches the installation script of a package that enables or starts a service. */
const STARTS_SERVICE =
  /new installations run enable|_dh_action=start|-invoke (--\S+ )*start|invoke-rc.d \S+ (re)?start/;

/** Returns the installation script of a package, unless every Debian system has that package. */
async function installationScript(name: string): Promise<string> {
  const path = `/var/lib/dpkg/info/${name}.postinst`;
  if (!await exists(path)) return "";
  const priority = await run("dpkg-query", ["-W", "-f=${Priority}", name]);
  return priority === "required" ? "" : await Deno.readTextFile(path);
}

const release = await Deno.readTextFile("/etc/os-release").catch(() => "");
const isDebian12 = /^VERSION_CODENAME=bookworm$/m.test(release);
const hasLists = isDebian12 && await run("apt-get", ["indextargets"]) !== "";

// Only installed packages have their scripts on this host. After setup, nearly all of them are.
test(
  "setUp() requires no package whose installed script enables or starts a service",
  !hasLists && "Debian 12 with package lists",
  async () => {
    const required = USUAL_PURPOSES.flatMap((purpose) => REQUIREMENTS[purpose]);
    const onEmptySystem = ["-o", "Dir::State::status=/dev/null", "-o", "Dir::Cache::pkgcache="];
    const { installs } = await simulateInstall(required.map((one) => one.package), onEmptySystem);
    assert.ok(installs.includes("libc6"));
    const withServices: string[] = [];
    for (const name of installs) {
      if (STARTS_SERVICE.test(await installationScript(name))) withServices.push(name);
    }
    assert.deepEqual(withServices, []);
  },
);
