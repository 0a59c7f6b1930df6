/** Reads and compares versions of Kubernetes, also in the tags of images. */

/** A Kubernetes release. */
export interface KubernetesRelease {
  readonly major: number;
  readonly minor: number;
  readonly patch: number;
}

/** Parses `1.35.4` or `v1.35.4`. @throws {TypeError} */
export function parseKubernetesRelease(text: string): KubernetesRelease {
  const match = /^v?(\d+)\.(\d+)\.(\d+)$/.exec(text);
  if (!match) {
    throw new TypeError(
      `Cannot use Kubernetes version "${text}": expected a version such as 1.35.4`,
    );
  }
  const [major = 0, minor = 0, patch = 0] = match.slice(1).map(Number);
  return { major, minor, patch };
}

/** `1.35.4` */
export function releaseText({ major, minor, patch }: KubernetesRelease): string {
  return `${major}.${minor}.${patch}`;
}

/** Returns `1.35` for `1.35.4`. */
export function minorVersion(version: string): string {
  return version.split(".", 2).join(".");
}

/**
 * Orders versions such as `1.35.4` and `v1.35.12` by their numbers. Negative when `a` is older.
 * Unlike `compareReleases()`, it accepts any number of parts and knows no pre-releases.
 */
export function compareVersions(a: string, b: string): number {
  const left = numbersIn(a);
  const right = numbersIn(b);
  for (let at = 0; at < Math.max(left.length, right.length); at++) {
    const difference = (left[at] ?? 0) - (right[at] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

function numbersIn(version: string): number[] {
  return version.match(/\d+/g)?.map(Number) ?? [];
}

/**
 * Returns the version in an image's tag, such as `1.35.4` of `…/kubelet:v1.35.4-rc.1`. A tag
 * without a patch number, such as `v1.35`, counts as `1.35.0`.
 */
export function imageVersion(image: string): string | undefined {
  const [, minor, patch = ".0"] = /:v?(\d+\.\d+)(\.\d+)?(?:[-+_][^@]*)?(?:@.*)?$/.exec(image) ?? [];
  return minor && minor + patch;
}

/** Like `imageVersion()`, but returns undefined unless the tag names one exact release. */
export function imageRelease(image: string): string | undefined {
  return /:v?(\d+\.\d+\.\d+)(?:[-+][\w.+-]*)?(?:@.*)?$/.exec(image)?.[1];
}
