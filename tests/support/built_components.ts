/** Builds the programs that unit tests start, if this host can build them. */
import { ROOT } from "../../mkimage/paths.ts";

/** etcd and a control plane. containerd and runc are built as parts of the image. */
const PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/**
 * Builds missing components. Returns false if a build failed. Tests without their program are
 * skipped.
 */
export async function buildComponents(say: (line: string) => void): Promise<boolean> {
  say(`building ${PROGRAMS.join(", ")} where they are missing (minutes on two cores)`);
  const { success } = await new Deno.Command(Deno.execPath(), {
    args: ["task", "--quiet", "components", ...PROGRAMS],
    cwd: ROOT,
    stdin: "null",
  }).spawn().status;
  return success;
}
