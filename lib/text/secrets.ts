/**
 * The rule that recognizes secrets by their name or their form. Diffs, messages, logs and support
 * bundles all use it. In a configuration, the schema's `secret` fields are hidden in addition.
 *
 * PID 1 runs these patterns on text that pods can write, so each must take linear time.
 */

/** Replaces a secret in output. */
export const REDACTED = "******";

const SECRET_WORDS = "secret|passw|passphrase|token|credential|authorization|cookie|urlheader|" +
  "(?:api|auth|access|private|license)[_.-]?key|[_.-](?:key|pass|pwd|psk|auth)(?![\\w.-])";
/** A name with one of these endings describes a secret, such as where it is or when it expires. */
const DESCRIPTIONS = "file|path|dir|name|ref|ttl|duration|expiration|timeout|period|size|syncs|" +
  "mode|policy|provider|type";
const NAME = `(?<![\\w.-])(?=[\\w.-]*?(?:${SECRET_WORDS}))[\\w.-]+(?<!${DESCRIPTIONS})`;
/** Booleans, and paths on a node. */
const PLAIN_VALUE = String.raw`(?:true|false)\b|/(?:etc|opt|run|system|usr|var)/`;

const SECRET_NAME = new RegExp(`${NAME}$`, "i");
const STARTS_PLAIN = new RegExp(`^(?:${PLAIN_VALUE})`, "i");

/** Whether a flag, a variable or a header with this name and value is a secret. */
export function isNamedSecret(name: string, value: string): boolean {
  return value !== "" && SECRET_NAME.test(name) && !STARTS_PLAIN.test(value);
}

/** A private key in PEM format, even if it is cut short. */
export const PRIVATE_KEY =
  /(-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----(?:[\w\s+/=\\]*-----END [A-Z0-9 ]+-+)?)/dg;

/** A character of a URL. Quotation marks and the next URL end it. */
const IN_URL = String.raw`(?:\\"|(?!://)[^\s"“”])`;
/** The `@` after credentials, as opposed to the one before an image's digest. */
const AT = String.raw`@(?!sha\d+:)`;
/** A user name and its colon, as opposed to a host and its port. Only a host needs a dot. */
const USER = String.raw`(?:[^\s/:"“”[]*:(?!\d{1,5}\b|\s)|(?!localhost:)[\w-]+:(?=\d))`;

interface Form {
  /** Its only group is the secret. */
  readonly pattern: RegExp;
  /** The URL's delimiter at one end of the group. Messages drop such a part entirely. */
  readonly delimiter?: "@" | "?";
}

function form(source: string, delimiter?: "@" | "?"): Form {
  return { pattern: new RegExp(source, "dgi"), ...delimiter && { delimiter } };
}

/** In this order, because a password can contain `?` and a query can contain `token=`. */
const FORMS: readonly Form[] = [
  { pattern: PRIVATE_KEY },
  // If the whole text is a URL, its password extends to the last `@`, whatever it contains.
  form(String.raw`^(?:[\w.-]+=)?\w+://(?![\w-]+:\d+[\s,])(${USER}(?:(?!://).){0,512}${AT})`, "@"),
  // A password with spaces, quotes or slashes, up to its first `@`.
  form(String.raw`://([^\s/:"“”[]*:(?!\d{1,5}\b|\s)[^\n@“”]{1,128}${AT})`, "@"),
  // Any credentials up to a URL's last `@`, including the rest of those that were just masked.
  form(String.raw`://(?=\*\*|[^\s/?#"]*@|${USER})(${IN_URL}{0,8192}${AT})`, "@"),
  // Credentials without a scheme, as in an image name. `1920x1080@60` has no host after its `@`.
  form(
    String.raw`(?:^|[\s"“])(?:[\w.-]+=)?([^\s"“”:/?#[@=]+:(?!\d{1,5}/|//)[^\s"“”]*${AT})` +
      String.raw`(?!\d+[a-z]*(?![\w.]))`,
    "@",
  ),
  // Any query can hold a token or a signature.
  form(String.raw`://(?:(?!://)[^\s"“”?]){0,8192}(\?[^\s"“”]*[^\s"“”':;,.)])`, "?"),
  // Any client that knows the path of this URL can download the configuration.
  form(String.raw`(?:talos\.config|;s|;seedfrom)="?\w+://[^\s/]*/([^\s"“”;]+)`),
  // A long random word in a URL's path, as in Rancher's import links.
  form(
    String.raw`(?<![a-z\d])(?=[a-z\d]{16})(?<=://[^\s/]{1,256}/[^\s"]{0,256})(?<!sha\d+:)` +
      String.raw`(?=[a-z]*\d)([a-z\d]+)`,
  ),
  // JSON web tokens, and the tokens that nodes join with.
  { pattern: /(?<![\w-])(eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*)/dg },
  { pattern: /(?<![\w.-])([a-z0-9]{6}\.[a-z0-9]{16})(?![\w-]|\.\w)/dg },
  { pattern: /\b(?:Bearer|Basic) (?!auth)([\w+/.~-]{12,}=*)/dg },
  form(String.raw`${NAME}=(?!${PLAIN_VALUE})(\\?"[^\n"“”]*"|'[^\n'“”]*'|[^\s"“”]*[^\s"“”'])`),
];

interface Span {
  readonly start: number;
  readonly end: number;
  readonly delimiter?: Form["delimiter"];
}

/** Returns the positions of the secrets in a text, in order and without overlaps. */
function findSecrets(text: string): Span[] {
  const spans: Span[] = [];
  let rest = text;
  for (const { pattern, delimiter } of FORMS) {
    // Most texts have no secret, and search() is much faster than matchAll().
    if (rest.search(pattern) < 0) continue;
    const found = [...rest.matchAll(pattern)].map(({ indices }): Span => {
      const [start, end] = indices![1]!;
      return { start, end, delimiter };
    });
    for (const span of found) spans.push(span);
    // Later forms must not take a character of this secret for a delimiter.
    rest = replaceSpans(rest, found, ({ start, end }) => "*".repeat(end - start));
  }
  return mergeOverlaps(spans);
}

function mergeOverlaps(spans: readonly Span[]): Span[] {
  const merged: Span[] = [];
  for (const span of spans.toSorted((a, b) => a.start - b.start || b.end - a.end)) {
    const last = merged.at(-1);
    if (!last || span.start >= last.end) merged.push(span);
    else if (span.end > last.end) merged[merged.length - 1] = { start: last.start, end: span.end };
  }
  return merged;
}

function replaceSpans(text: string, spans: readonly Span[], show: (span: Span) => string): string {
  const parts = spans.map((span, i) => text.slice(spans[i - 1]?.end ?? 0, span.start) + show(span));
  return parts.join("") + text.slice(spans.at(-1)?.end ?? 0);
}

/** Puts asterisks in place of each secret in a text, so that the reader sees where they were. */
export function maskSecrets(text: string): string {
  const masks = { "@": `${REDACTED}@`, "?": `?${REDACTED}` };
  const show = ({ delimiter }: Span) => delimiter ? masks[delimiter] : REDACTED;
  return replaceSpans(text, findSecrets(text), show);
}

/** Regular expressions fail on texts of several MB, so longer messages are cut. */
const MAX_MESSAGE = 1 << 20;

/**
 * Like `maskSecrets()`, for a message: a URL loses its credentials and its query entirely. Clients
 * that may not read the configuration can read messages that quote it.
 */
export function hideSecrets(message: string): string {
  const text = message.slice(0, MAX_MESSAGE);
  return replaceSpans(text, findSecrets(text), ({ delimiter }) => delimiter ? "" : REDACTED);
}

/** Returns the secrets in a text, such as a URL's password and each value in its query. */
export function secretsIn(text: string): string[] {
  return findSecrets(text).flatMap(({ start, end, delimiter }) => {
    const secret = text.slice(start, end);
    if (delimiter === "@") return secret.slice(secret.indexOf(":") + 1, -1);
    if (delimiter === "?") return secret.slice(1).split("&").map((one) => one.replace(/.*?=/, ""));
    return secret.replace(/^(["'])(.*)\1$/, "$2");
  });
}
