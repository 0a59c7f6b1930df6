/** The UUIDs that vendors leave in the firmware of many machines. */

const PLACEHOLDERS = [
  // The defaults of AMI and of Insyde.
  "03000200-0400-0500-0006-000700080009",
  "12345678-1234-5678-90ab-cddeefaabbcc",
  // A board of Dell without a service tag.
  "4c4c4544-0000-2010-8020-80c04f202020",
  // Sample values.
  "00010203-0405-0607-0809-0a0b0c0d0e0f",
  "01020304-0506-0708-090a-0b0c0d0e0f10",
  "00112233-4455-6677-8899-aabbccddeeff",
  "01234567-89ab-cdef-0123-456789abcdef",
  "11111111-2222-3333-4444-555555555555",
  "12345678-1234-1234-1234-123456789012",
  "12345678-1234-1234-1234-123456789abc",
  "12345678-1234-5678-1234-567812345678",
];

/** Returns whether a UUID is a known placeholder, or repeats one byte, such as all zeros. */
export function isPlaceholderUuid(uuid: string): boolean {
  const fields = uuid.toLowerCase().split("-");
  // The first three fields have another byte order before SMBIOS 2.6.
  const swapped = fields.map((field, i) => i < 3 ? field.match(/../g)?.reverse().join("") : field);
  return /^(..)\1*$/.test(fields.join("")) ||
    [fields, swapped].some((one) => PLACEHOLDERS.includes(one.join("-")));
}
