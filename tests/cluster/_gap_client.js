// Runs in a pod. Creates five ConfigMaps a second at a URL, and prints the name and the time of
// each acknowledged one. Reconnects after an error or a timeout.
const [prefix, url] = Deno.args;
const ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount";
const PERIOD_MS = 200;
const TIMEOUT_MS = 1_000;

/** Reads the CA again, because rotate-ca replaces it. */
function connect() {
  return Deno.createHttpClient({ caCerts: [Deno.readTextFileSync(`${ACCOUNT}/ca.crt`)] });
}

async function write(client, name) {
  const token = await Deno.readTextFile(`${ACCOUNT}/token`);
  const response = await fetch(url, {
    client,
    method: "POST",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    body: JSON.stringify({ metadata: { name } }),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  await response.bytes();
  if (!response.ok) throw new Error(`status ${response.status}`);
}

function print(line) {
  Deno.stdout.writeSync(new TextEncoder().encode(`${line}\n`));
}

let client = connect();
while (true) {
  const period = new Promise((resolve) => setTimeout(resolve, PERIOD_MS));
  const name = `${prefix}-${Date.now()}`;
  try {
    await write(client, name);
    print(`acknowledged ${Date.now()} ${name}`);
  } catch (error) {
    print(`failed ${Date.now()} ${error.cause ?? error}`);
    client.close();
    client = connect();
  }
  await period;
}
