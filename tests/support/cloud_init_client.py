"""Reads the metadata of a platform with the clients and parsers of cloud-init, and prints JSON."""

import base64
import gzip
import json
import sys
from types import SimpleNamespace
from xml.etree import ElementTree

from cloudinit import net, url_helper, util
from cloudinit.net import network_state
from cloudinit.sources import DataSourceGCE, DataSourceOVF
from cloudinit.sources.helpers import azure, digitalocean, hetzner, openstack

URL = "http://169.254.169.254"
given = json.loads(sys.argv[2])
files = {name: base64.b64decode(data) for name, data in given["files"].items()}
cards = {given["mac"]: "eth0"}
net.get_interfaces_by_mac = network_state.get_interfaces_by_mac = lambda: cards
net.get_ib_hwaddrs_by_interface = dict


def read_azure():
    goal = url_helper.readurl("http://168.63.129.16/machine/?comp=goalstate").contents
    state = azure.GoalState(goal, None, need_certificate=False)
    report = azure.GoalStateHealthReporter(state, None, "").build_report(
        state.incarnation, state.container_id, state.instance_id, "Ready"
    )
    theirs, ours = (
        ElementTree.canonicalize(one, strip_text=True) for one in (report, given["posted"][0])
    )
    assert theirs == ours, (theirs, ours)
    environment = azure.OvfEnvXml.parse_text(files["ovf-env.xml"])
    return environment.hostname, None, environment.custom_data


def read_digital_ocean():
    meta = digitalocean.read_metadata(f"{URL}/metadata/v1.json", retries=0)
    network = digitalocean.convert_network_configuration(
        meta["interfaces"], meta["dns"]["nameservers"]
    )
    return meta["hostname"], network, base64.b64decode(meta["user_data"])


def read_gcp():
    retries = SimpleNamespace(num_retries=0, sec_between_retries=0)
    found = DataSourceGCE.read_md(f"{URL}/computeMetadata/v1/", retries, platform_check=False)
    return found["meta-data"]["local-hostname"], None, found["user-data"]


def read_hcloud():
    meta = hetzner.read_metadata(f"{URL}/hetzner/v1/metadata", retries=0)
    data = hetzner.read_userdata(f"{URL}/hetzner/v1/userdata", retries=0)
    return meta["hostname"], meta["network-config"], hetzner.maybe_b64decode(data)


def read_nocloud():
    name = util.load_yaml(files["meta-data"])["local-hostname"]
    return name, util.load_yaml(files["network-config"]), files["user-data"]


def read_openstack():
    found = openstack.MetadataReader(URL, retries=0).read_v2()
    network = openstack.convert_net_json(found["networkdata"], cards)
    return found["metadata"]["local-hostname"], network, found["userdata"]


def read_vmware():
    properties = DataSourceOVF.get_properties(files["ovf-env.xml"])
    return properties["hostname"], None, base64.b64decode(properties["talos.config"])


hostname, network, user_data = globals()["read_" + sys.argv[1].replace("-", "_")]()
links = network_state.parse_net_config_data(network, False).iter_interfaces() if network else []
subnets = [subnet for link in links for subnet in link["subnets"] if "address" in subnet]
addresses = [f"{subnet['address']}/{subnet['prefix']}" for subnet in subnets]
text = gzip.decompress(user_data).decode()
print(json.dumps({"hostname": hostname, "addresses": addresses, "userData": text}))
