"""Creates, lists and deletes VMs of the simulated cloud with a vendor's client.

Usage: cloud_clients.py hcloud|pydo URL TOKEN REGION
"""

import sys

import hcloud
import pydo
from azure.core.exceptions import HttpResponseError

NAMES = ["first", "second", "third", "fourth"]


def expect_error(error_type, call):
    try:
        call()
    except error_type as error:
        return error
    raise AssertionError(f"no {error_type.__name__} was raised")


def use_hcloud(url, token, region):
    client = hcloud.Client(token=token, api_endpoint=f"{url}/v1")
    types = {found.name: found for found in client.server_types.get_all()}
    assert (types["medium"].cores, types["medium"].memory) == (2, 4)
    assert types["medium"].locations[0].location.name == region
    assert types["retired"].locations[0].deprecation is not None
    client.firewalls.create("nodes", rules=[])
    firewall = client.firewalls.get_by_name("nodes")

    def create(name, type_name):
        return client.servers.create(
            name,
            types[type_name],
            hcloud.images.Image(name="debian-13"),
            location=hcloud.locations.Location(name=region),
            labels={"test": name},
            firewalls=[firewall],
            user_data="#cloud-config\n",
        )

    for name in NAMES:
        assert create(name, "small").server.name == name
    duplicate = expect_error(hcloud.APIException, lambda: create("first", "small"))
    assert duplicate.code == "uniqueness_error"
    sold_out = expect_error(hcloud.APIException, lambda: create("fifth", "large"))
    assert sold_out.code == "resource_unavailable"
    servers = client.servers.get_all(label_selector="test")
    assert [server.labels["test"] for server in servers] == NAMES
    for server in servers:
        assert (server.status, server.server_type.name) == ("running", "small")
        assert server.delete().command == "delete_server"
    assert expect_error(hcloud.APIException, servers[0].delete).code == "not_found"


def use_pydo(url, token, region):
    client = pydo.Client(token=token, endpoint=url)
    # The client sends a token over plain HTTP only with this option.
    plain = {"enforce_https": False}
    assert client.account.get(**plain)["account"]["droplet_limit"] > 0
    assert client.sizes.list(**plain)["sizes"][0]["regions"] == [region]
    client.tags.create({"name": "test"}, **plain)
    client.firewalls.create({"name": "nodes", "tags": ["test"]}, **plain)
    assert client.firewalls.list(**plain)["firewalls"][0]["inbound_rules"] == []

    def create(name, size):
        droplet = {"name": name, "size": size, "region": region, "tags": ["test"]}
        return client.droplets.create({**droplet, "image": "debian-13-x64"}, **plain)

    for name in NAMES:
        assert create(name, "small")["droplet"]["name"] == name
    sold_out = expect_error(HttpResponseError, lambda: create("fifth", "large"))
    assert sold_out.status_code == 422
    first_page = client.droplets.list(tag_name="test", **plain)
    assert "next" in first_page["links"]["pages"]
    second_page = client.droplets.list(tag_name="test", page=2, **plain)
    droplets = first_page["droplets"] + second_page["droplets"]
    assert [droplet["name"] for droplet in droplets] == NAMES
    for droplet in droplets:
        assert client.droplets.destroy(droplet["id"], **plain) is None
    assert client.droplets.destroy(droplets[0]["id"], **plain)["id"] == "not_found"


if __name__ == "__main__":
    {"hcloud": use_hcloud, "pydo": use_pydo}[sys.argv[1]](*sys.argv[2:])
