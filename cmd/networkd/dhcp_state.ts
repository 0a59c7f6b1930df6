/** The state machine of the DHCP client, for both protocols. */
import type { Lease } from "./lease.ts";

/**
 * The states of the client. They are those of RFC 2131, and also fit RFC 8415. `wakeMs` is the time
 * of the next timer event.
 */
export type DhcpState =
  | { readonly name: "idle"; readonly wakeMs: number }
  | Trying & { readonly name: "selecting" }
  | Trying & { readonly name: "requesting"; readonly offer: Offer }
  | Trying & { readonly name: "rebooting"; readonly address: string; readonly lease?: Lease }
  /** The lease is new and its address is checked for conflicts before use. */
  | { readonly name: "checking"; readonly wakeMs: number; readonly granted: Lease }
  | { readonly name: "bound"; readonly wakeMs: number; readonly lease: Lease }
  | Trying & { readonly name: "renewing" | "rebinding"; readonly lease: Lease };

interface Trying {
  readonly wakeMs: number;
  readonly xid: number;
  readonly attempt: number;
  readonly sinceMs: number;
  /** The server that has no record of the lease. The client asks it for the same address again. */
  readonly forgottenBy?: string;
}

/** States that wait for a response. */
type PendingState = Extract<DhcpState, Trying>;

interface Offer {
  readonly address: string;
  readonly server: string;
}

/** Input of the state machine. */
export type DhcpEvent =
  /** The link came up. `address` is a previous one to ask for first. */
  | { readonly type: "start"; readonly address?: string }
  | { readonly type: "timer" }
  /** The server has to learn something new, such as the host name. */
  | { readonly type: "renew" }
  | { readonly type: "response"; readonly response: DhcpResponse }
  /** Another host uses the address. */
  | { readonly type: "conflict" }
  /** DHCP was turned off for the link: release the address. */
  | { readonly type: "release" };

/** Response of a server, for both protocols. */
export type DhcpResponse =
  | Offer & { readonly type: "offer"; readonly xid: number }
  | { readonly type: "grant"; readonly xid: number; readonly lease: Lease }
  | {
    readonly type: "refusal";
    readonly xid: number;
    readonly server?: string;
    /** The server's explanation. Untrusted text. */
    readonly reason?: string;
  }
  /** A DHCPv6 server has no record of the lease that the client wants to extend. */
  | { readonly type: "forgotten"; readonly xid: number; readonly server: string };

/** Output of the state machine, to be executed in order. */
export type DhcpEffect =
  | { readonly type: "send"; readonly message: DhcpRequest }
  | { readonly type: "lease"; readonly lease: Lease | undefined }
  /** Check whether another host uses the address. */
  | { readonly type: "check"; readonly address: string }
  /** The first attempts got no response. The client keeps trying. */
  | { readonly type: "unanswered" };

/** A message to send, with its transaction ID of 24 bits. */
export type DhcpRequest = DhcpMessage & { readonly xid: number; readonly secs: number };

/** Kind of message, for both protocols. */
export type DhcpMessage =
  | { readonly kind: "discover" }
  | Offer & { readonly kind: "request" | "renew" | "release" | "decline" }
  /** These messages go to all servers. "reboot" asks for the address from before a link failure. */
  | { readonly kind: "reboot" | "rebind"; readonly address: string };

/** Time and randomness for a step. `random` returns numbers from 0 to 1. */
export interface DhcpClock {
  readonly nowMs: number;
  readonly random: () => number;
}

type DhcpTransition = { readonly state: DhcpState; readonly effects: readonly DhcpEffect[] };

export const IDLE: DhcpState = { name: "idle", wakeMs: Infinity };

/** After this many attempts, about 7 seconds, networkd stops waiting for the link at boot. */
const FIRST_TRIES = 3;
const REQUEST_TRIES = 4;
const REBOOT_TRIES = 2;
const FIRST_DELAY_MS = 1_000;
const MAX_DELAY_MS = 32_000;
/**
 * This many attempts, about a minute, have short delays. A switch port with spanning tree drops the
 * attempts of the first 30 seconds.
 */
const EARLY_TRIES = 16;
const MAX_EARLY_DELAY_MS = 4_000;
const MIN_RENEW_DELAY_MS = 5_000;
/**
 * The pause after a refusal. It avoids a fast loop if a server offers an address and refuses it.
 */
const REFUSED_DELAY_MS = 3_000;
/** How long to wait for a conflicting host to respond. */
const CHECK_MS = 300;
/** The pause after declining an address. RFC 2131, 3.1 requires at least ten seconds. */
const DECLINED_DELAY_MS = 10_000;

/** Returns the next state and its effects. This is all the logic of the client, without any I/O. */
export function advance(state: DhcpState, event: DhcpEvent, clock: DhcpClock): DhcpTransition {
  switch (event.type) {
    case "start":
      return start(state, event.address, clock);
    case "timer":
      return clock.nowMs < state.wakeMs ? { state, effects: [] } : timer(state, clock);
    case "renew":
      return state.name === "bound" || state.name === "renewing"
        ? renew(state.lease, clock)
        : { state, effects: [] };
    case "response":
      return receive(state, event.response, clock);
    case "conflict":
      return conflict(state, clock);
    case "release":
      return release(state, clock);
  }
}

function start(state: DhcpState, address: string | undefined, clock: DhcpClock): DhcpTransition {
  const lease = "lease" in state ? state.lease : undefined;
  const former = lease?.address ?? address;
  if (former === undefined) return select(clock);
  const since = newExchange(clock);
  const next: PendingState = {
    name: "rebooting",
    ...since,
    wakeMs: backoff(0, clock),
    address: former,
    ...(lease ? { lease } : {}),
  };
  return { state: next, effects: [send(next, clock)] };
}

function select(clock: DhcpClock): DhcpTransition {
  const state: PendingState = {
    name: "selecting",
    ...newExchange(clock),
    wakeMs: backoff(0, clock),
  };
  return { state, effects: [send(state, clock)] };
}

/** Starts an exchange of messages with a new transaction ID. */
function newExchange({ nowMs, random }: DhcpClock): Trying {
  const xid = Math.floor(random() * 2 ** 24);
  return { xid, attempt: 0, sinceMs: nowMs, wakeMs: nowMs };
}

function timer(state: DhcpState, clock: DhcpClock): DhcpTransition {
  switch (state.name) {
    case "idle":
      return select(clock);
    case "selecting":
      return retransmit(state, clock);
    case "requesting":
      return state.attempt + 1 < REQUEST_TRIES ? retransmit(state, clock) : select(clock);
    case "rebooting":
      return state.attempt + 1 < rebootTries(state, clock)
        ? retransmit(state, clock)
        : rebootUnanswered(state, clock);
    case "checking":
      return useLease(state.granted);
    case "bound":
      return renew(state.lease, clock);
    case "renewing":
    case "rebinding":
      return renew(state.lease, clock, state);
  }
}

/** Repeats the message with a longer timeout. */
function retransmit<S extends PendingState>(state: S, clock: DhcpClock): DhcpTransition {
  const attempt = state.attempt + 1;
  const next = { ...state, attempt, wakeMs: backoff(attempt, clock) };
  const unanswered = state.name === "selecting" && attempt === FIRST_TRIES;
  return { state: next, effects: [send(next, clock), ...(unanswered ? [UNANSWERED] : [])] };
}

const UNANSWERED: DhcpEffect = { type: "unanswered" };

/**
 * Returns the number of attempts in the state INIT-REBOOT. A valid lease gets many, so that the
 * server of another network has time to refuse it.
 */
function rebootTries({ lease }: DhcpState & { name: "rebooting" }, { nowMs }: DhcpClock): number {
  if (!lease) return REBOOT_TRIES;
  return nowMs < lease.expiresAtMs ? EARLY_TRIES : 0;
}

/** Keeps using a valid lease when no server responds (RFC 2131, 3.2). */
function rebootUnanswered(
  state: DhcpState & { name: "rebooting" },
  clock: DhcpClock,
): DhcpTransition {
  const { lease } = state;
  if (!lease) return select(clock);
  if (clock.nowMs >= lease.expiresAtMs) return withoutLease(select(clock));
  return { state: bound(lease), effects: [] };
}

function useLease(lease: Lease): DhcpTransition {
  return { state: bound(lease), effects: [{ type: "lease", lease }] };
}

function check(granted: Lease, { nowMs }: DhcpClock): DhcpTransition {
  const state: DhcpState = { name: "checking", wakeMs: nowMs + CHECK_MS, granted };
  return { state, effects: [{ type: "check", address: granted.address }] };
}

function conflict(state: DhcpState, clock: DhcpClock): DhcpTransition {
  if (state.name === "checking") return decline(state.granted, clock);
  return "lease" in state && state.lease
    ? withoutLease(decline(state.lease, clock))
    : { state, effects: [] };
}

/** Tells the server not to assign the address again. */
function decline({ address, server }: Lease, clock: DhcpClock): DhcpTransition {
  const { xid } = newExchange(clock);
  const wakeMs = clock.nowMs + DECLINED_DELAY_MS * (1 + clock.random() / 2);
  return {
    state: { name: "idle", wakeMs },
    effects: [{ type: "send", message: { kind: "decline", address, server, xid, secs: 0 } }],
  };
}

function bound(lease: Lease): DhcpState {
  return { name: "bound", lease, wakeMs: lease.renewAtMs };
}

function renew(lease: Lease, clock: DhcpClock, former?: Trying): DhcpTransition {
  const { nowMs, random } = clock;
  if (nowMs >= lease.expiresAtMs) return withoutLease(select(clock));
  const name = nowMs < lease.rebindAtMs ? "renewing" : "rebinding";
  const endMs = name === "renewing" ? lease.rebindAtMs : lease.expiresAtMs;
  // RFC 2131, 4.4.5 says to wait for half of the remaining time.
  const wait = Math.max(MIN_RENEW_DELAY_MS, (endMs - nowMs) / 2) * (0.9 + random() * 0.2);
  const since = former ? { ...former, attempt: former.attempt + 1 } : newExchange(clock);
  const { xid, attempt, sinceMs } = since;
  const state: PendingState = {
    name,
    lease,
    xid,
    attempt,
    sinceMs,
    wakeMs: Math.min(nowMs + wait, endMs),
  };
  return { state, effects: [send(state, clock)] };
}

/** Returns a step that also reports the loss of the lease, so that its address is removed. */
function withoutLease({ state, effects }: DhcpTransition): DhcpTransition {
  return { state, effects: [{ type: "lease", lease: undefined }, ...effects] };
}

function receive(state: DhcpState, response: DhcpResponse, clock: DhcpClock): DhcpTransition {
  const unchanged: DhcpTransition = { state, effects: [] };
  if (!("xid" in state) || response.xid !== state.xid) return unchanged;
  if (state.name === "selecting") {
    return response.type === "offer" ? request(state, response, clock) : unchanged;
  }
  switch (response.type) {
    case "offer":
      return unchanged;
    case "refusal":
      return isFromChosenServer(state, response.server) ? refused(state, clock) : unchanged;
    case "forgotten":
      return forgotten(state, response.server, clock);
    case "grant":
      // Check only a new address for conflicts. This machine has already used a previous one.
      return state.name === "requesting" ? check(response.lease, clock) : useLease(response.lease);
  }
}

/** Returns whether a refusal counts. Once the client has chosen a server, it ignores the others. */
function isFromChosenServer(state: DhcpState, serverId: string | undefined): boolean {
  if (state.name === "requesting") return serverId === state.offer.server;
  if (state.name === "renewing") return serverId === undefined || serverId === state.lease.server;
  return true;
}

function request(
  { xid, sinceMs }: Trying,
  { address, server }: Offer,
  clock: DhcpClock,
): DhcpTransition {
  const state: PendingState = {
    name: "requesting",
    xid,
    sinceMs,
    attempt: 0,
    offer: { address, server },
    wakeMs: backoff(0, clock),
  };
  return { state, effects: [send(state, clock)] };
}

/**
 * Handles a server that has no record of the lease (RFC 8415, 18.2.10.1). The client requests
 * the address again while still using it, and gives it up if that fails.
 */
function forgotten(state: PendingState, server: string, clock: DhcpClock): DhcpTransition {
  const { name, forgottenBy } = state;
  if (name === "selecting" || name === "requesting" || forgottenBy !== undefined) {
    return refused(state, clock);
  }
  const next: PendingState = { ...state, xid: newExchange(clock).xid, forgottenBy: server };
  return { state: next, effects: [send(next, clock)] };
}

function refused(state: DhcpState, { nowMs, random }: DhcpClock): DhcpTransition {
  const idle: DhcpState = { name: "idle", wakeMs: nowMs + REFUSED_DELAY_MS * (0.5 + random()) };
  return "lease" in state && state.lease
    ? withoutLease({ state: idle, effects: [] })
    : { state: idle, effects: [] };
}

function release(state: DhcpState, clock: DhcpClock): DhcpTransition {
  const lease = "lease" in state ? state.lease : undefined;
  if (!lease) return { state: IDLE, effects: [] };
  const { address, server } = lease;
  const message: DhcpRequest = {
    kind: "release",
    address,
    server,
    xid: newExchange(clock).xid,
    secs: 0,
  };
  // Send the release before the lease is dropped, because that removes the source address.
  return { state: IDLE, effects: [{ type: "send", message }, { type: "lease", lease: undefined }] };
}

/**
 * Returns the time of the next attempt. The delay doubles from 1 to 4 seconds, and is 32 seconds
 * after the first minute. A jitter of 25 % keeps machines from sending at the same time.
 */
function backoff(attempt: number, { nowMs, random }: DhcpClock): number {
  const longest = attempt < EARLY_TRIES ? MAX_EARLY_DELAY_MS : MAX_DELAY_MS;
  const delay = Math.min(FIRST_DELAY_MS * 2 ** attempt, longest);
  return nowMs + delay * (0.75 + random() * 0.5);
}

function send(state: PendingState, { nowMs }: DhcpClock): DhcpEffect {
  const secs = Math.floor((nowMs - state.sinceMs) / 1_000);
  return { type: "send", message: { xid: state.xid, secs, ...messageFor(state) } };
}

function messageFor(state: PendingState): DhcpMessage {
  switch (state.name) {
    case "selecting":
      return { kind: "discover" };
    case "requesting":
      return { kind: "request", ...state.offer };
    case "rebooting":
      return unlessForgotten(state, { kind: "reboot", address: state.address });
    case "renewing":
      return unlessForgotten(state, {
        kind: "renew",
        address: state.lease.address,
        server: state.lease.server,
      });
    case "rebinding":
      return unlessForgotten(state, { kind: "rebind", address: state.lease.address });
  }
}

/** Returns the message to send. A server that has no record of the lease gets a new request. */
function unlessForgotten(
  { forgottenBy }: Trying,
  message: DhcpMessage & { readonly address: string },
): DhcpMessage {
  return forgottenBy === undefined
    ? message
    : { kind: "request", address: message.address, server: forgottenBy };
}
