/** Credentials for registries, and the answers to their challenges (Basic and Bearer). */
import { homedir } from "node:os";
import { join } from "node:path";
import { HttpError, isTransientStatus } from "$lib/http/mod.ts";
import { base64 } from "$lib/text/mod.ts";

export interface Credentials {
  readonly username: string;
  readonly password: string;
}

/** The used parts of Docker's config.json. */
interface DockerConfig {
  readonly auths?: Readonly<Record<string, { readonly auth?: string }>>;
  readonly credHelpers?: Readonly<Record<string, string>>;
  readonly credsStore?: string;
}

/** The host of Docker Hub's API, and the name under which Docker saves its login. */
export const DOCKER_HUB = { host: "registry-1.docker.io", login: "https://index.docker.io/v1/" };

/**
 * Returns the login for a registry: REGISTRY_USERNAME and REGISTRY_PASSWORD, or else what
 * `docker login` has saved for this host.
 */
export async function findCredentials(
  host: string,
  env: Readonly<Record<string, string | undefined>> = Deno.env.toObject(),
): Promise<Credentials | undefined> {
  const { REGISTRY_USERNAME: username, REGISTRY_PASSWORD: password } = env;
  if (username && password) return { username, password };
  if (username || password) {
    throw new Error(`Cannot log in to ${host}: set both REGISTRY_USERNAME and REGISTRY_PASSWORD`);
  }
  const config = await readConfig(env.DOCKER_CONFIG || join(homedir(), ".docker"));
  const server = host === DOCKER_HUB.host ? DOCKER_HUB.login : host;
  const helper = config.credHelpers?.[server] ?? config.credsStore;
  const stored = helper ? await askHelper(helper, server, env.PATH) : undefined;
  if (stored) return stored;
  // Old versions of Docker save a URL.
  const hostOf = (name: string) => name.replace(/^https?:\/\//, "").split("/")[0];
  const [, entry] = Object.entries(config.auths ?? {})
    .find(([name]) => hostOf(name) === hostOf(server)) ?? [];
  if (!entry?.auth) return undefined;
  const [user = "", ...rest] = new TextDecoder().decode(Uint8Array.fromBase64(entry.auth))
    .split(":");
  return { username: user, password: rest.join(":") };
}

async function readConfig(directory: string): Promise<DockerConfig> {
  const path = join(directory, "config.json");
  try {
    return JSON.parse(await Deno.readTextFile(path)) ?? {};
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return {};
    // The message of the parser quotes the file, which has passwords.
    throw error instanceof SyntaxError
      ? new Error(`Cannot read ${path}: it is not valid JSON`)
      : error;
  }
}

/** Returns undefined if the credential helper has no login for the server. */
async function askHelper(
  helper: string,
  server: string,
  PATH = "",
): Promise<Credentials | undefined> {
  const program = `docker-credential-${helper}`;
  try {
    const streams = { stdin: "piped", stdout: "piped", stderr: "null" } as const;
    const child = new Deno.Command(program, { args: ["get"], env: { PATH }, ...streams }).spawn();
    await new Blob([server]).stream().pipeTo(child.stdin);
    const { success, stdout } = await child.output();
    if (!success) return undefined;
    const { Username: username, Secret: password } = JSON.parse(new TextDecoder().decode(stdout));
    return { username, password };
  } catch {
    throw new Error(
      `Cannot log in to ${server}: the credential helper ${program} from Docker's config.json ` +
        "failed; fix it, or set REGISTRY_USERNAME and REGISTRY_PASSWORD",
    );
  }
}

/**
 * Returns the `Authorization` header that a response with status 401 asks for, or undefined if
 * these credentials do not get one.
 *
 * @param scope the rights to ask a token service for, besides those in the challenge
 * @throws {HttpError} if the token server is busy or failing
 */
export async function authorize(
  { headers, url: registry }: Response,
  scope: string,
  credentials: Credentials | undefined,
  options: RequestInit & { client: Deno.HttpClient },
): Promise<string | undefined> {
  const challenge = headers.get("www-authenticate") ?? "";
  const basic = credentials && `Basic ${base64(`${credentials.username}:${credentials.password}`)}`;
  if (/^basic\b/i.test(challenge)) return basic;
  const field = (name: string) => new RegExp(`${name}="([^"]*)"`).exec(challenge)?.[1];
  const url = URL.parse(field("realm") ?? "");
  if (!/^bearer /i.test(challenge) || !url) return undefined;
  if (basic && registry.startsWith("https:") && url.protocol !== "https:") {
    throw new Error(`Cannot log in at ${url.origin}: the password would be sent without TLS`);
  }
  url.searchParams.set("service", field("service") ?? "");
  for (const one of new Set([field("scope") ?? scope, scope])) {
    url.searchParams.append("scope", one);
  }
  const answer = await fetch(url, { ...options, headers: basic ? { authorization: basic } : {} });
  if (isTransientStatus(answer.status)) throw await HttpError.of(answer, `log in at ${url.origin}`);
  const { token, access_token } = await answer.json().catch(() => ({})) ?? {};
  return token || access_token ? `Bearer ${token || access_token}` : undefined;
}
