/** An emulated TPM for a virtual machine. */
import { keepBank, runSwtpm, startTpm } from "$lib/tpm/testing.ts";

/**
 * Starts a new TPM, which ends with `stack`. Returns the arguments with which QEMU uses it.
 *
 * @param state the path of a new directory for its state
 */
export async function newTpm(stack: AsyncDisposableStack, state: string): Promise<string[]> {
  const socket = `${state}.sock`;
  {
    // The emulated firmware would hash each release four times.
    await using tpm = await startTpm(state);
    await keepBank(tpm, "sha256");
  }
  stack.use(await runSwtpm(state, socket, ["--ctrl", `type=unixio,path=${socket}`]));
  return [
    ...["-chardev", `socket,id=swtpm,path=${socket}`, "-tpmdev", "emulator,id=tpm,chardev=swtpm"],
    ...["-device", "tpm-tis,tpmdev=tpm"],
  ];
}
