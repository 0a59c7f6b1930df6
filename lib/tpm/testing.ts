/** A real TPM 2.0 in software (swtpm), for tests. */
import { exists } from "$lib/files/mod.ts";
import { type Tpm, tpmOn } from "./mod.ts";

/** Encodes a command from its hexadecimal parts, with an empty password if it has a handle. */
function command(code: string, handle: string, parameters: string): Uint8Array {
  const body = `${code}${handle}${handle && "00000009400000090000000000"}${parameters}`;
  const size = (6 + body.length / 2).toString(16).padStart(8, "0");
  return Uint8Array.fromHex(`${handle ? "8002" : "8001"}${size}${body}`);
}

async function expectSuccess(tpm: Tpm, bytes: Uint8Array): Promise<void> {
  const code = (await tpm(bytes)).subarray(6, 10).toHex();
  if (code !== "00000000") throw new Error(`Cannot prepare the TPM: it has answered 0x${code}`);
}

/** Changes the value of a register, as firmware does with each thing that it measures. */
export function extendPcr(tpm: Tpm, pcr: number): Promise<void> {
  const handle = pcr.toString(16).padStart(8, "0");
  return expectSuccess(tpm, command("00000182", handle, `00000001000b${"ab".repeat(32)}`));
}

/** Leaves only one bank of registers enabled after the next start. */
export function keepBank(tpm: Tpm, bank: "sha256" | "sha384"): Promise<void> {
  const banks = Object.entries({ sha1: "0004", sha256: "000b", sha384: "000c", sha512: "000d" })
    .map(([name, id]) => `${id}03${name === bank ? "ffffff" : "000000"}`);
  return expectSuccess(tpm, command("0000012b", "4000000c", `00000004${banks.join("")}`));
}

/** Runs swtpm with its state in `directory`, and waits until it has created `socket`. */
export async function runSwtpm(
  directory: string,
  socket: string,
  args: readonly string[],
): Promise<AsyncDisposable> {
  await Deno.mkdir(directory, { recursive: true });
  await Deno.remove(socket).catch(() => {});
  const child = new Deno.Command("swtpm", {
    args: ["socket", "--tpm2", "--tpmstate", `dir=${directory}`, ...args],
    stdin: "null",
    stderr: "null",
  }).spawn();
  let hasEnded = false;
  const ended = child.status.then(() => void (hasEnded = true));
  while (!await exists(socket)) {
    if (hasEnded) throw new Error(`Cannot start swtpm in ${directory}`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  return {
    async [Symbol.asyncDispose]() {
      if (!hasEnded) child.kill("SIGKILL");
      await ended;
    },
  };
}

/** Starts the TPM that has its state in `directory`. Each start is like a boot of its machine. */
export async function startTpm(directory: string): Promise<Tpm & AsyncDisposable> {
  const path = `${directory}/commands`;
  const process = await runSwtpm(directory, path, [
    ...["--server", `type=unixio,path=${path}`, "--flags", "not-need-init,startup-clear"],
  ]);
  const connect = () => Deno.connect({ transport: "unix", path });
  // The socket exists a moment before it accepts connections.
  const socket = await connect().catch(async () => {
    await new Promise((resolve) => setTimeout(resolve, 1_000));
    return await connect();
  });
  return Object.assign(tpmOn(socket), {
    async [Symbol.asyncDispose]() {
      socket.close();
      await process[Symbol.asyncDispose]();
    },
  });
}
