/**
 * Keeps the identity of a worker when `/var` is erased. The cluster gives the name of an existing
 * Node only to the holder of its key, so STATE has a copy of the kubelet's certificate and key.
 */
import { dirname } from "node:path/posix";
import { keyMatches, signerOf } from "$lib/pki/mod.ts";
import { logChanges, messageOf } from "$lib/text/mod.ts";
import type { StateFile, StateVolume } from "../../config/state_volume.ts";
import { certificateFiles, linkCertificate } from "./certificate.ts";

/** The copy on STATE of the kubelet's client certificate and its key. */
export class SavedKubeletKey {
  readonly #logFault: (line: string) => void;

  constructor(
    readonly deps: {
      /** The link to the kubelet's current certificate. */
      readonly certificate: string;
      readonly volume: StateVolume;
      readonly log: (line: string) => void;
    },
  ) {
    this.#logFault = logChanges(deps.log);
  }

  /** Updates the copy. Only logs errors, because the kubelet must also run if STATE is full. */
  async save(): Promise<void> {
    if (!this.#file.available) return;
    const pem = await read(this.deps.certificate);
    try {
      if (pem === "" || pem === await read(this.#file.path) || !keyMatches(pem, pem)) return;
      await this.#file.write(pem);
      this.#logFault("");
    } catch (error) {
      this.#logFault(`Cannot save the kubelet's key on STATE: ${messageOf(error)}`);
    }
  }

  /**
   * Gives the copy to a kubelet that has never had a certificate on this `/var`, if one of the CAs
   * in `cas` has signed it. A certificate that the API server has refused does not come back.
   */
  async restore(cas: string, now: Date): Promise<void> {
    const { certificate, volume, log } = this.deps;
    if (!volume.available || (await certificateFiles(dirname(certificate))).length > 0) return;
    const pem = await read(this.#file.path);
    if (await signerOf(pem, cas).catch(() => undefined) === undefined) return;
    await linkCertificate(certificate, pem, now);
    log("the kubelet's key was restored from STATE");
  }

  get #file(): StateFile {
    return this.deps.volume.file("kubelet-client.pem");
  }
}

function read(path: string): Promise<string> {
  return Deno.readTextFile(path).catch(() => "");
}
