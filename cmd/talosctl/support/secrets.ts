/** Removes secrets from texts: those of the configurations by value, and others by their form. */
import { Buffer } from "node:buffer";
import { configUrlsIn } from "$lib/cmdline/mod.ts";
import {
  encodeRedacted,
  manifestUrls,
  parseConfig,
  type Path,
  redactConfig,
} from "$lib/config/mod.ts";
import { isNamedSecret, maskSecrets, PRIVATE_KEY, REDACTED, secretsIn } from "$lib/text/mod.ts";

/** Minimum length of a secret to hide. Shorter values would match everywhere. */
const MIN_LENGTH = 4;
/**
 * Minimum length of a secret that is taken from free text, such as a variable, a file or a URL.
 * Shorter values there are often plain words.
 */
const MIN_TEXT_LENGTH = 8;
/** Messages cut long values, so a part of this length counts as an encoded secret. */
const FRAGMENT_LENGTH = 12;
/** In longer files, only the words that look like secrets are searched for in other encodings. */
const MAX_ENCODED_BYTES = 8_192;
/** Matches fields whose text may contain a secret among other things. */
const FREE_TEXT =
  /^machine\.(env|extensionServices|files|logging|pods)\.|^cluster\.inlineManifests\./;

/** `name: value` or `name=value` in a file. */
const NAMED_VALUE = /(?<![\w.-])([\w.-]+)["']?[ \t]*[:=][ \t]*["']?(?=([^\s"',]+))/g;
/** A word in base64 or hexadecimal. */
const WORD = /[\w+/-]{12,}={0,2}/g;
const CERTIFICATES = /^(-----BEGIN CERTIFICATE-----[\w\s+/=]+-----END CERTIFICATE-----\s*)+$/;

/** The secrets of a cluster. Add those of all nodes first: one node can log those of another. */
export class Secrets {
  readonly #spellings = new Set<string>();
  readonly #fragments = new Set<string>();
  #sorted: string[] | undefined;

  /**
   * Adds the secrets of a configuration. Returns it without them, and without comments and unknown
   * fields, which may contain more. Undefined if it cannot be read.
   */
  addConfig(text: string): string | undefined {
    const parsed = parseConfig(text, { own: true });
    const config = parsed.config ?? parsed.raw;
    if (!config) return undefined;
    const redacted = redactConfig(config, ({ value, masked, path, field }) => {
      if (field) this.#addField(value, path);
      else if (masked === REDACTED) this.#addWithScheme(value);
      else this.#addNamed(value);
      this.addConfigUrls(value);
      return masked;
    });
    for (const url of manifestUrls(config)) {
      this.#add(/\/\/[^/]+\/([^?#]*)/.exec(url)?.[1] ?? "", MIN_TEXT_LENGTH);
    }
    return encodeRedacted(redacted);
  }

  /** Adds the URLs in kernel arguments whose servers hand out the configuration. */
  addConfigUrls(text: string): void {
    for (const url of configUrlsIn(text)) this.#add(url, MIN_LENGTH);
  }

  /** Returns `text` with asterisks instead of secrets. */
  hide(text: string): string {
    this.#sorted ??= [...this.#spellings].sort((a, b) => b.length - a.length);
    let rest = text.replace(PRIVATE_KEY, REDACTED).split("\n").map(maskSecrets).join("\n");
    for (const secret of this.#sorted) rest = rest.replaceAll(secret, REDACTED);
    return rest.replace(WORD, (word) => this.#isSecret(word) ? REDACTED : word);
  }

  /** Whether a word has a part of a secret, or encodes a text with one, such as a kubeconfig. */
  #isSecret(word: string): boolean {
    // A private key contains its public key, as its certificate does.
    if (CERTIFICATES.test(decode(word))) return false;
    if (fragments(word).some((part) => this.#fragments.has(part))) return true;
    // A word can begin in the middle of a group of characters.
    const decoded = [0, 1, 2, 3].map((skipped) => decode(word.slice(skipped)));
    decoded.push(Buffer.from(word, "hex").toString("latin1"));
    return decoded.flatMap((bytes) => bytes.match(/[\t\n\r -~]{16,}/g) ?? [])
      .some((text) => this.hide(text) !== text);
  }

  /** Adds the value of a field that the schema marks as secret. */
  #addField(value: string, path: Path): void {
    const field = path.join(".");
    if (!FREE_TEXT.test(field)) this.#add(value, MIN_LENGTH);
    else if (!/^machine\.env\.no_proxy$/i.test(field)) this.#addText(value);
    if (field.startsWith("machine.pods.")) {
      this.#addNamed(value.replace(/"name":"([^"]+)","value":/g, "$1="));
    }
    if (path.at(-2) === "environment") this.#addText(value.replace(/^[^=]*=/, ""));
    if (/token$|Headers\./.test(field)) this.#addWithScheme(value);
    if (field.endsWith(".auth")) this.#add(decode(value).replace(/^[^:]*:/, ""), MIN_LENGTH);
    this.#addKeys(value);
  }

  /** Adds a value and its last part: a token begins with its ID, and a header with its scheme. */
  #addWithScheme(value: string): void {
    this.#add(value, MIN_LENGTH);
    this.#add(value.split(/[. ]/).at(-1)!, MIN_TEXT_LENGTH);
  }

  #addText(text: string): void {
    this.#add(text.trim(), MIN_TEXT_LENGTH);
    this.#addNamed(text);
    for (const [word] of text.matchAll(WORD)) {
      if (word.length >= 16 && /\d/.test(word)) this.#add(word, MIN_TEXT_LENGTH);
    }
  }

  #addNamed(text: string): void {
    for (const [, name = "", value = ""] of text.matchAll(NAMED_VALUE)) {
      if (isNamedSecret(name, value)) this.#add(value, MIN_TEXT_LENGTH);
    }
    for (const secret of secretsIn(text)) {
      const isPassword = text.includes(`:${secret}@`);
      if (!secret.startsWith("-----")) this.#add(secret, isPassword ? MIN_LENGTH : MIN_TEXT_LENGTH);
    }
  }

  /** Adds the lines and the bytes of private keys, and the bytes of a key in base64. */
  #addKeys(text: string): void {
    const bodies = [...text.matchAll(PRIVATE_KEY)].map(([pem]) => pem.split("-----")[2] ?? "");
    for (const body of /^[\w+/]{22,}=*$/.test(text) ? [text] : bodies) {
      this.#addBytes(Buffer.from(body, "base64"));
      this.#addBytes(Buffer.from(body.trim()));
    }
  }

  #add(secret: string, minLength: number): void {
    if (secret.length < minLength) return;
    this.#sorted = undefined;
    this.#spellings.add(secret).add(JSON.stringify(secret).slice(1, -1))
      .add(encodeURIComponent(secret.toWellFormed()));
    // hide() looks for these only after it has masked what it recognizes by form.
    const masked = maskSecrets(secret);
    if (masked.includes("/")) this.#spellings.add(masked);
    // Certificates begin like keys, and must stay.
    if (!secret.includes("-----BEGIN")) this.#addBytes(Buffer.from(secret));
  }

  #addBytes(bytes: Buffer): void {
    if (bytes.length > MAX_ENCODED_BYTES) return;
    // In base64, the characters of a value depend on its position in a group of three bytes.
    const encoded = [0, 1, 2]
      .map((start) => bytes.subarray(start, bytes.length - (bytes.length - start) % 3))
      .flatMap((part) => [part.toString("base64"), part.toString("base64url")]);
    const hex = bytes.toString("hex");
    for (const spelling of [hex, hex.toUpperCase(), bytes.toString("base64"), ...encoded]) {
      for (const part of fragments(spelling)) this.#fragments.add(part);
      const isShort = spelling.length < FRAGMENT_LENGTH;
      if (isShort && spelling.length >= MIN_TEXT_LENGTH) this.#spellings.add(spelling);
    }
  }
}

function fragments(word: string): string[] {
  const length = word.length - FRAGMENT_LENGTH + 1;
  return Array.from({ length }, (_, start) => word.slice(start, start + FRAGMENT_LENGTH));
}

function decode(text: string): string {
  return Buffer.from(text, "base64").toString("latin1");
}

/** Removes the paths of URLs. That of the configuration is a secret, and only the node knows it. */
export function hidePaths(text: string): string {
  return text.replace(/(?<=\bhttps?:\/\/[^\s"/]{1,256}\/)[^\s"]+/g, REDACTED);
}
