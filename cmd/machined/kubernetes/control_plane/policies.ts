/** The files with the audit policy, the admission plugins and the settings of the scheduler. */
import { stringify } from "yaml";
import { isMapping, POD_SECURITY } from "$lib/config/mod.ts";
import type { ApiServerConfig, KubernetesObject } from "$lib/resources/mod.ts";
import { secretPath } from "./pods.ts";

/** Formats a file for Kubernetes, which reads words such as `on` as booleans unless quoted. */
export function kubernetesYaml(value: unknown): string {
  return stringify(value, { compat: "yaml-1.1", aliasDuplicateObjects: false });
}

/** Returns `defaults` with the values of `own`. Mappings are merged, and lists are replaced. */
export function overlay(defaults: KubernetesObject, own: KubernetesObject): KubernetesObject {
  const entries = Object.entries(own).filter(([, value]) => value !== null).map(([key, value]) => {
    const known = defaults[key];
    return [key, isMapping(value) && isMapping(known) ? overlay(known, value) : value];
  });
  return { ...defaults, ...Object.fromEntries(entries) };
}

/** By default, logs the metadata of each request once, when it completes. */
export function auditPolicy(own: KubernetesObject = {}): string {
  const usual = { omitStages: ["RequestReceived"], rules: [{ level: "Metadata" }] };
  const policy = Object.keys(own).length > 0 ? own : usual;
  // The beta versions had the same fields.
  return kubernetesYaml({ ...policy, apiVersion: "audit.k8s.io/v1", kind: "Policy" });
}

/**
 * An entry without `kind`, with which the API server of Talos would not start, names only what it
 * adds to the default. kube-system stays exempt, because its pods need the host network.
 */
function podSecurity(own: KubernetesObject): KubernetesObject {
  const merged = overlay(own.kind ? {} : { defaults: POD_SECURITY.defaults }, own);
  const exemptions = isMapping(merged.exemptions) ? merged.exemptions : {};
  const namespaces = [...new Set(["kube-system", exemptions.namespaces ?? []].flat())];
  return {
    ...merged,
    apiVersion: POD_SECURITY.apiVersion,
    kind: POD_SECURITY.kind,
    exemptions: { ...exemptions, namespaces },
  };
}

/** Returns the file for the admission plugins. Without an entry, PodSecurity enforces nothing. */
export function admissionConfig(
  plugins: ApiServerConfig["admissionControl"] = [],
): string {
  return kubernetesYaml({
    apiVersion: "apiserver.config.k8s.io/v1",
    kind: "AdmissionConfiguration",
    plugins: plugins.map(({ name, configuration = {} }) => ({
      name,
      configuration: name === "PodSecurity" ? podSecurity(configuration) : configuration,
    })),
  });
}

/** Returns the file for anonymous requests and for the issuers of JSON web tokens. */
export function authenticationConfig(own: KubernetesObject): string {
  const apiVersion = "apiserver.config.k8s.io/v1";
  return kubernetesYaml({ ...own, apiVersion, kind: "AuthenticationConfiguration" });
}

/**
 * Returns the scheduler's configuration file. With this file, the scheduler ignores its flags for
 * the kubeconfig and for profiling.
 */
export function schedulerConfig(own: KubernetesObject): string {
  return kubernetesYaml(overlay({ enableProfiling: false, ...own }, {
    apiVersion: "kubescheduler.config.k8s.io/v1",
    kind: "KubeSchedulerConfiguration",
    clientConnection: { kubeconfig: secretPath("kube-scheduler", "kubeconfig") },
  }));
}
