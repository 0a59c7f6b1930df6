/** Documents for the CAs and keys of Kubernetes. Unlike the main document, they have plain PEM. */
import { isDeepStrictEqual } from "node:util";
import { decodePem, encodePem } from "$lib/pki/mod.ts";
import { DEFAULT_ENCRYPTION_KEYS, encryptionKeys } from "../encryption_keys.ts";
import { list, object, scalar, text } from "../schema/builder.ts";
import { DocumentError, type DocumentKind, documentKind, field, required, single } from "./kind.ts";
import { move } from "./moved.ts";

const texts = field(list(scalar(text)));
const secret = { ...single(text), secret: true } as const;

const CA_FIELDS = {
  issuingCA: field(object("CertificateAndKey", "", { cert: single(text), key: secret })),
  acceptedCAs: texts,
};

/**
 * Joins PEM blocks. The main document has the block that signs and the accepted ones in one text.
 */
function joinBlocks(...blocks: string[]): string {
  return blocks.map((block) => `${block.trimEnd()}\n`).join("");
}

function splitBlocks(pem = ""): string[] {
  return decodePem(pem).map(({ label, der }) => encodePem(label, der));
}

const apiServerCa: DocumentKind = {
  ...documentKind("KubeAPIServerCAConfig", CA_FIELDS, (draft, { issuingCA, acceptedCAs = [] }) => {
    move(draft, "cluster.ca.crt", issuingCA?.cert, "issuingCA", "cert");
    move(draft, "cluster.ca.key", issuingCA?.key, "issuingCA", "key");
    for (const [i, crt] of acceptedCAs.entries()) {
      // A worker has no issuingCA. The first one that it accepts takes that place.
      if (!draft.config.cluster?.ca?.crt) move(draft, "cluster.ca.crt", crt, "acceptedCAs", i);
      else draft.add(["cluster", "acceptedCAs"], { crt }, "acceptedCAs", i);
    }
  }),
  writers: [{
    settings: [["cluster", "ca"], ["cluster", "acceptedCAs"]],
    fields: ({ cluster: { ca, acceptedCAs = [] } }) => ({
      issuingCA: ca?.key ? { cert: ca.crt, key: ca.key } : undefined,
      acceptedCAs: [...ca && !ca.key ? [ca] : [], ...acceptedCAs].map(({ crt }) => crt),
    }),
  }],
};

const aggregatorCa: DocumentKind = {
  ...documentKind("KubeAggregatorCAConfig", CA_FIELDS, (draft, { issuingCA, acceptedCAs = [] }) => {
    const crt = joinBlocks(required(issuingCA?.cert, "issuingCA", "cert"), ...acceptedCAs);
    move(draft, "cluster.aggregatorCA.crt", crt, "issuingCA", "cert");
    move(draft, "cluster.aggregatorCA.key", issuingCA?.key, "issuingCA", "key");
  }),
  writers: [{
    settings: [["cluster", "aggregatorCA"]],
    fields({ cluster: { aggregatorCA } }) {
      const [cert, ...acceptedCAs] = splitBlocks(aggregatorCA?.crt);
      return { issuingCA: { cert, key: aggregatorCA?.key }, acceptedCAs };
    },
  }],
};

const serviceAccount: DocumentKind = {
  ...documentKind("KubeServiceAccountConfig", {
    issuer: field(object("TokenIssuer", "", { privateKey: secret, issuerURL: single(text) })),
    accepted: field(
      object("AcceptedTokens", "", { publicKeys: texts, issuers: texts, audiences: texts }),
    ),
  }, (draft, { issuer, accepted: { publicKeys = [], issuers = [], audiences = [] } = {} }) => {
    const key = joinBlocks(required(issuer?.privateKey, "issuer", "privateKey"), ...publicKeys);
    move(draft, "cluster.serviceAccount.key", key, "issuer", "privateKey");
    const endpoint = draft.config.cluster?.controlPlane.endpoint ?? "";
    const url = issuer?.issuerURL || endpoint;
    const flags = {
      "service-account-issuer": [url, ...issuers].join(),
      "api-audiences": audiences.join() || url,
    };
    for (const [flag, value] of Object.entries(flags)) {
      // The endpoint is the default of both.
      if (value !== endpoint) move(draft, `cluster.apiServer.extraArgs.${flag}`, value);
    }
  }),
  writers: [{
    settings: [["cluster", "serviceAccount"]],
    fields({ cluster }) {
      const [privateKey, ...publicKeys] = splitBlocks(cluster.serviceAccount?.key);
      return { issuer: { privateKey }, accepted: { publicKeys } };
    },
  }],
};

const OWN_FILE = "or set encryption-provider-config in KubeAPIServerConfig.extraArgs";

const cipher = field(object("EtcdCipher", "", {
  keys: field(list(object("EtcdKey", "", { name: single(text), secret }))),
}));
const provider = object("EtcdProvider", "", {
  aescbc: cipher,
  secretbox: cipher,
  identity: field(object("EtcdIdentity", "", {})),
});
const rule = object("EtcdResources", "", { resources: texts, providers: field(list(provider)) });

const etcdEncryption = documentKind("KubeEtcdEncryptionConfig", {
  config: field(object("EtcdEncryption", "", {
    apiVersion: single(text),
    kind: single(text),
    resources: field(list(rule)),
  })),
}, (draft, { config }) => {
  const [{ resources = [], providers = [] } = {}, ...others] = config?.resources ?? [];
  if (others.length > 0 || resources.join() !== "secrets") {
    throw new DocumentError(
      ["config", "resources"],
      `only secrets can be encrypted here; remove the other resources, ${OWN_FILE}`,
    );
  }
  const place = ["config", "resources", 0, "providers"];
  if (!providers[0]?.aescbc && !providers[0]?.secretbox) {
    throw new DocumentError(place, `make secretbox or aescbc the first provider, ${OWN_FILE}`);
  }
  const keys = providers.flatMap((one, i) =>
    DEFAULT_ENCRYPTION_KEYS.flatMap(({ provider }) => {
      const at = [...place, i, provider, "keys"];
      if (one[provider] && !one[provider].keys?.length) throw new DocumentError(at, "required");
      return (one[provider]?.keys ?? []).map(({ name, secret }, k) => ({
        provider,
        name: required(name, ...at, k, "name"),
        secret: required(secret, ...at, k, "secret"),
        at: [...at, k, "secret"],
      }));
    })
  );
  // Each provider's first key goes into the field that secrets.yaml and backups know.
  const firstKeys = keys.filter((key) => key === keys.find((one) => one.provider === key.provider));
  for (const { provider, secret, at } of firstKeys) {
    move(draft, `cluster.${provider}EncryptionSecret`, secret, ...at);
  }
  const wanted = keys.map(({ provider, name, secret }) => ({ provider, name, secret }));
  if (isDeepStrictEqual(wanted, encryptionKeys(draft.config.cluster!))) return;
  const listed = keys.map((key) => {
    const { provider, name, secret } = key;
    return firstKeys.includes(key) ? { provider, name } : { provider, name, secret };
  });
  move(draft, "cluster.encryptionKeys", listed, ...place);
});

/** The kinds of this file. They need the endpoint of the cluster. */
export const KEY_KINDS: readonly DocumentKind[] = [
  apiServerCa,
  aggregatorCa,
  serviceAccount,
  etcdEncryption,
];
