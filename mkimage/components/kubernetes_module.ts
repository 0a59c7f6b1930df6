/** Writes the Go module that compiles a minor release of Kubernetes. */
import { join } from "node:path";
import { IMPLICIT_KUBERNETES } from "$lib/config/mod.ts";
import { run } from "../tools.ts";

/** Programs in Kubernetes' container images. */
export const PROGRAMS = [
  "kubelet",
  "kube-apiserver",
  "kube-controller-manager",
  "kube-scheduler",
  "kube-proxy",
] as const;

/** Returns the folder of the Go module for a version of Kubernetes. */
export function kubernetesFolder(version: string): string {
  // This version never changes, so it cannot share the module of its minor release.
  if (version === IMPLICIT_KUBERNETES) return `kubernetes-${version}`;
  return `kubernetes-${version.split(".", 2).join(".")}`;
}

/** Creates the module for `version`, or changes its patch release. */
export async function updateModule(version: string): Promise<void> {
  const cwd = join(import.meta.dirname!, kubernetesFolder(version));
  const go = (...args: string[]) => run("go", args, { cwd });
  await Deno.mkdir(cwd, { recursive: true });
  if (!await Deno.stat(join(cwd, "go.mod")).catch(() => undefined)) {
    await go("mod", "init", "talos-deno/components/kubernetes");
  }
  const module = `k8s.io/kubernetes@v${version}`;
  const { GoMod } = JSON.parse(await go("list", "-m", "-json", module));
  // The staging modules are published with versions of their own.
  const staging = (await Deno.readTextFile(GoMod)).matchAll(/(k8s\.io\/\S+) => \.\/staging/g);
  await go(
    ...["mod", "edit", `-require=${module}`],
    ...[...PROGRAMS, "kubectl"].map((name) => `-tool=k8s.io/kubernetes/cmd/${name}`),
    ...[...staging].map(([, name]) => `-replace=${name}=${name}@v0${version.slice(1)}`),
  );
  await go("mod", "tidy");
  // `tidy` ignores what the tests of other modules need.
  await go("list", "-mod=mod", "-deps", "-test", "k8s.io/kubernetes/test/e2e");
}
