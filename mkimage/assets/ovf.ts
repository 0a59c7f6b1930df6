/** The description of a virtual machine for VMware, in the Open Virtualization Format (DSP0243). */

const CIM = "http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2";
const STREAM_FORMAT = "http://www.vmware.com/interfaces/specifications/vmdk.html#streamOptimized";

/** The devices. `ResourceType` is a number of CIM_ResourceAllocationSettingData. */
const DEVICES: readonly Readonly<Record<string, string | number>>[] = [
  { ElementName: "CPUs", ResourceType: 3, AllocationUnits: "hertz * 10^6", VirtualQuantity: 2 },
  { ElementName: "Memory", ResourceType: 4, AllocationUnits: "byte * 2^20", VirtualQuantity: 4096 },
  { ElementName: "SCSI controller", ResourceType: 6, ResourceSubType: "VirtualSCSI", Address: 0 },
  {
    ElementName: "Disk",
    ResourceType: 17,
    HostResource: "ovf:/disk/system",
    Parent: 3,
    AddressOnParent: 0,
  },
  {
    ElementName: "Network adapter",
    ResourceType: 10,
    ResourceSubType: "VmxNet3",
    Connection: "VM Network",
    AutomaticAllocation: "true",
  },
];

/** Returns the XML of a device. The schema requires its elements in alphabetical order. */
function item(device: typeof DEVICES[number], index: number): string {
  const elements = Object.entries({ ...device, InstanceID: index + 1 })
    .toSorted(([a], [b]) => a < b ? -1 : 1)
    .map(([name, value]) => `        <rasd:${name}>${value}</rasd:${name}>\n`);
  return `      <Item>\n${elements.join("")}      </Item>`;
}

/** Returns the descriptor of a machine whose disk is in the file disk.vmdk. */
export function ovfDescriptor(
  { fileBytes, diskBytes }: { readonly fileBytes: number; readonly diskBytes: number },
): string {
  return `<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
  xmlns:rasd="${CIM}/CIM_ResourceAllocationSettingData"
  xmlns:vssd="${CIM}/CIM_VirtualSystemSettingData"
  xmlns:vmw="http://www.vmware.com/schema/ovf">
  <References>
    <File ovf:id="file" ovf:href="disk.vmdk" ovf:size="${fileBytes}"/>
  </References>
  <DiskSection>
    <Info>Disks</Info>
    <Disk ovf:diskId="system" ovf:fileRef="file" ovf:capacity="${diskBytes}"
      ovf:capacityAllocationUnits="byte" ovf:format="${STREAM_FORMAT}"/>
  </DiskSection>
  <NetworkSection>
    <Info>Networks</Info>
    <Network ovf:name="VM Network"><Description>The network of the node</Description></Network>
  </NetworkSection>
  <VirtualSystem ovf:id="talos">
    <Info>A node of Kubernetes</Info>
    <Name>talos</Name>
    <OperatingSystemSection ovf:id="101" vmw:osType="other3xLinux64Guest">
      <Info>Linux</Info>
    </OperatingSystemSection>
    <VirtualHardwareSection ovf:transport="com.vmware.guestInfo">
      <Info>Hardware</Info>
      <System>
        <vssd:ElementName>Virtual Hardware Family</vssd:ElementName>
        <vssd:InstanceID>0</vssd:InstanceID>
        <vssd:VirtualSystemType>vmx-15</vssd:VirtualSystemType>
      </System>
${DEVICES.map(item).join("\n")}
      <vmw:Config ovf:required="false" vmw:key="firmware" vmw:value="efi"/>
      <vmw:ExtraConfig ovf:required="false"
        vmw:key="guest_rpc.rpci.auth.cmd.info-set" vmw:value="TRUE"/>
    </VirtualHardwareSection>
    <ProductSection ovf:required="false">
      <Info>Settings of the node</Info>
      <Property ovf:key="talos.config" ovf:type="string" ovf:userConfigurable="true" ovf:value="">
        <Label>Machine configuration, in base64</Label>
      </Property>
      <Property ovf:key="hostname" ovf:type="string" ovf:userConfigurable="true" ovf:value="">
        <Label>Host name</Label>
      </Property>
    </ProductSection>
  </VirtualSystem>
</Envelope>
`;
}
