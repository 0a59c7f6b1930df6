import assert from "node:assert/strict";
import { rootTest } from "$ffi/testing.ts";
import { eventually } from "$lib/clock/testing.ts";
import { tempDir } from "$lib/files/mod.ts";
import { ProblemResource } from "$lib/resources/mod.ts";
import { Latest } from "$lib/service/mod.ts";
import { SysfsValues } from "./sysfs_values.ts";
import { settingsWorld } from "./testing.ts";
import { udevSetting } from "./udev.ts";

rootTest("udevSetting() applies rules to present and new devices, and undoes them", async () => {
  await using folder = await tempDir();
  const sys = `${folder.path}/sys`;
  const dev = folder.path;
  await Deno.mkdir(`${sys}/dev/char`, { recursive: true });
  const attach = async (name: string) => {
    const path = `${sys}/devices/gpu/drm/${name}`;
    await Deno.mkdir(path, { recursive: true });
    await Deno.writeTextFile(`${path}/uevent`, `MAJOR=226\nDEVNAME=${name}\n`);
    await Deno.symlink("../../class/drm", `${path}/subsystem`);
    await Deno.writeTextFile(`${dev}/${name}`, "", { mode: 0o600 });
    await Deno.symlink(path, `${sys}/dev/char/${name}`);
  };
  const access = (name: string) =>
    Deno.stat(`${dev}/${name}`).then(({ gid, mode }) => [gid, mode! & 0o777]);
  const events = new Latest<number>();
  const values = new SysfsValues(assert.fail);
  await using node = settingsWorld(udevSetting({ values, events, hasKernel: true, sys, dev }));
  for (const name of ["card0", "renderD128"]) await attach(name);
  const rule =
    'SUBSYSTEM=="drm", KERNEL=="renderD*", KERNELS=="gpu", GROUP="44", SYMLINK+="gpu/%n"';
  await node.apply({ udev: { rules: [rule] } });
  assert.deepEqual([await access("gpu/128"), await access("card0")], [[44, 0o660], [0, 0o600]]);

  await attach("renderD129");
  events.set(1);
  await eventually(async () => assert.deepEqual(await access("gpu/129"), [44, 0o660]));

  await node.apply({ udev: { rules: ['KERNEL=="card0", MODE="0666", SYMLINK+="renderD128"'] } });
  assert.deepEqual([await access("renderD128"), await access("card0")], [[0, 0o600], [0, 0o666]]);
  await assert.rejects(access("gpu/128"), Deno.errors.NotFound);
  const [problem] = await node.state.list(ProblemResource);
  assert.match(problem?.spec.detail ?? "", /renderD128: it already exists/);
});
