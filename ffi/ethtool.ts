/**
 * The driver of a network interface, as ethtool(8) shows it.
 *
 * @module
 */
import { addressOf, keepAlive, textUntilNul } from "./libc.ts";
import { openSocket, SOCKET } from "./socket.ts";

const SIOCETHTOOL = 0x8946;
/** Byte offsets in struct ifreq. */
const IFREQ = { size: 40, nameBytes: 15, data: 16 } as const;
/** ETHTOOL_GDRVINFO, and byte offsets in struct ethtool_drvinfo. */
const DRIVER_INFO = { command: 3, size: 196, driver: 4, busInfo: 100, textBytes: 32 } as const;

/**
 * Returns the driver of an interface and its place on the bus, such as `0000:00:03.0`.
 *
 * @throws {SyscallError} ENODEV without this interface, EOPNOTSUPP if it does not tell
 */
export function driverInfo(name: string): { driver: string; busPath: string } {
  const info = new Uint8Array(DRIVER_INFO.size);
  new DataView(info.buffer).setUint32(0, DRIVER_INFO.command, true);
  const request = new Uint8Array(IFREQ.size);
  new TextEncoder().encodeInto(name, request.subarray(0, IFREQ.nameBytes));
  new DataView(request.buffer).setBigUint64(IFREQ.data, addressOf(info), true);
  using socket = openSocket(SOCKET.AF_INET, SOCKET.SOCK_DGRAM, 0, `ethtool ${name}`);
  socket.ioctl("ETHTOOL_GDRVINFO", SIOCETHTOOL, request);
  keepAlive(info);
  const textAt = (at: number) => textUntilNul(info.subarray(at, at + DRIVER_INFO.textBytes));
  return { driver: textAt(DRIVER_INFO.driver), busPath: textAt(DRIVER_INFO.busInfo) };
}
