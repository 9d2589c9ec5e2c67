"""Registration, discovery and settings."""

import asyncio
import shutil
import signal
import socket
import struct
from pathlib import Path

import pytest
from processes import Programs, Sidecar, eventually, free_port, line

from quorate import Client, QuorateError, Settings


def test_instance_stays_until_its_last_worker_stops(client: Client, sidecar: Sidecar, programs: Programs) -> None:
    # It never calls `stop`, and has to resolve a name while the interpreter shuts down.
    source = """
        print(client.register("workers", 80, checks=[]).start().id)
        input()
        quorate._runtime.runtime().pools.clear()
    """
    other = programs.python(source, QUORATE_HTTP=sidecar.address.replace("127.0.0.1", "localhost"))
    assert line(other) == "127.0.0.1-80"

    async def serve() -> None:
        async with client.register("workers", 80, checks=[]) as registration:
            assert registration.id == "127.0.0.1-80"

    asyncio.run(serve())
    assert sidecar.cli("ls", "/services/workers").split() == ["127.0.0.1-80"]
    other.communicate("\n")
    assert sidecar.cli("ls", "/services/workers").split() == []


def test_failed_start_raises(client: Client) -> None:
    with pytest.raises(QuorateError, match="port") as error:
        client.register("invalid", 70000).start()
    assert error.value.code == "invalid"
    settings = Client(f"127.0.0.1:{free_port()}").settings("a", wait=0.1)
    with pytest.raises(QuorateError) as error:
        settings.start()
    assert error.value.code == "unreachable"
    assert "`quorate dev`" in str(error.value)
    with pytest.raises(RuntimeError, match="before it is started"):
        settings.get("a")


def test_pick_follows_instances_and_their_weights(client: Client) -> None:
    with client.service("weights") as service, client.service("weights", tag="canary") as canaries:
        with pytest.raises(QuorateError) as error:
            service.pick()
        assert (error.value.code, error.value.status) == ("no_instance", 503)
        with client.register("weights", 1, checks=[], tags=["canary"]), client.register("weights", 2, checks=[], weight=9):
            eventually(lambda: len(service.instances) == 2 and canaries.instances)
            assert [instance.uri for instance in canaries.instances] == ["http://127.0.0.1:1"]
            assert 800 < sum(service.pick().port == 1 for _ in range(10_000)) < 1200
        eventually(lambda: not service.instances)


def test_settings_have_relaxed_keys_and_types(client: Client, sidecar: Sidecar) -> None:
    sidecar.set("types", {"db.max-pool-size": "5", "on": "Yes", "a": "1500", "b": "2m", "c": "PT1M0.5S", "map[X-y]": "${a}", "pw": "s3"})
    sidecar.set("types", {"db.maxPoolSize": "20"}, profile="prod")
    with client.settings("types", profiles=["prod"]) as settings:
        eventually(lambda: settings.get_int("DB.MAX_POOL_SIZE") == 20)
        assert [settings.get_duration(key) for key in "abc"] == [1.5, 120, 60.5]
        assert settings.get_bool("on") and settings.get_float("map[X-y]") == 1500 and "map.xy" not in settings
        assert settings.get_int("missing", 0) == 0
        for key, code in (("missing", "not_found"), ("pw", "invalid")):
            with pytest.raises(QuorateError, match=key) as error:
                settings.get_int(key)
            assert error.value.code == code and "s3" not in str(error.value) and not error.value.__context__
        sidecar.set("types", {"on": None})
        eventually(lambda: "on" not in settings)


def test_value_with_an_unresolved_placeholder_is_invalid(client: Client, sidecar: Sidecar) -> None:
    sidecar.set("unresolved", {"tag": "v1:${RELEASE}", "escaped": "Hello \\${name}"})
    with client.settings("unresolved") as settings:
        eventually(lambda: "tag" in settings)
        with pytest.raises(QuorateError, match="RELEASE") as error:
            settings.get("tag", "default")
        assert error.value.code == "invalid"
        assert (settings.get_raw("tag"), settings.get("escaped")) == ("v1:${RELEASE}", "Hello ${name}")


def set_acl(zookeeper_port: int, path: str, permissions: int) -> None:
    """Gives everybody these permissions. Only the protocols of the clients can set an ACL."""
    connect = struct.pack(">iqiqi16x", 0, 0, 10_000, 0, 16)
    request = struct.pack(f">iii{len(path)}siii5si6si", 1, 7, len(path), path.encode(), 1, permissions, 5, b"world", 6, b"anyone", -1)
    with socket.create_connection(("127.0.0.1", zookeeper_port)) as connection, connection.makefile("rb") as replies:
        for message in (connect, request):
            connection.sendall(struct.pack(">i", len(message)) + message)
            reply = replies.read(int.from_bytes(replies.read(4), "big"))
    assert reply[12:16] == bytes(4), "the server returned an error"


def test_hidden_setting_is_invalid_until_it_is_readable(tmp_path: Path) -> None:
    admin, everything = 16, 31
    port = free_port()
    with Sidecar(tmp_path, "--zookeeper-addr", f"127.0.0.1:{port}") as sidecar:
        sidecar.set("application", {"db.url": "shared", "color": "red"})
        sidecar.cli("create", "/config/app/db/url", "own", "--parents")
        set_acl(port, "/config/app/db", admin)
        with Client(sidecar.address).settings("app") as settings:
            for key in ("db.url", "db.port"):
                with pytest.raises(QuorateError, match="ACL") as error:
                    settings.get(key, "default")
                assert error.value.code == "invalid" and key in settings
            assert settings.get("color") == "red"
            set_acl(port, "/config/app/db", everything)
            eventually(lambda: "db.port" not in settings)
            assert settings.get("db.url") == "own"


def test_values_have_the_formats_that_rust_accepts(client: Client, sidecar: Sidecar) -> None:
    integers = {" +42 ": 42, "010": 10, "0xFF": 255, "-#1B": -27, "512B": 512, "10 MB": 10 << 20, "2TB": 2 << 40}
    invalid = ["1_000", "10mb", "1K", "1.0", "0x"]
    keys = {text: f"key{number}" for number, text in enumerate([*integers, *invalid])}
    sidecar.set("formats", {"empty": "", **{key: text for text, key in keys.items()}})
    with client.settings("formats") as settings:
        eventually(lambda: "empty" in settings)
        assert {text: settings.get_int(keys[text]) for text in integers} == integers
        for text in invalid:
            with pytest.raises(QuorateError, match="expected an integer"):
                settings.get_int(keys[text])
        assert (settings.get("empty", "a"), settings.get_int("empty", 7), settings.get_bool("empty", True)) == ("", 7, True)


def test_settings_of_several_pages_change_together(client: Client, sidecar: Sidecar) -> None:
    for page in "mn":
        sidecar.set("pages", {f"{page}{number}": "x" for number in range(501)})
    with client.settings("pages") as settings:

        def first_key() -> str:
            first, last, again = (settings.get(key, "") for key in "aza")
            assert first == last or first != again
            return first

        for value in range(6):
            sidecar.set("pages", {"a": str(value), "z": str(value)})
            first_key()
        eventually(lambda: first_key() == "5")
        assert settings.get("n500") == "x"


def start_empty(stopped: Sidecar, settings: Settings) -> None:
    """Starts the sidecar without its data, and waits until the view has read the empty ensemble."""
    previous = settings._ensemble_id
    shutil.rmtree(stopped.directory / "data")
    stopped.start()
    eventually(lambda: settings._ensemble_id != previous)


def test_views_and_registrations_outlast_a_sidecar_that_loses_its_data(own_sidecar: Sidecar) -> None:
    client = Client(own_sidecar.address)
    own_sidecar.set("app", {"a": "old"})
    with client.settings("app") as settings, client.register("app", 80, checks=[{"ttl_ms": 3000}]) as registration:
        eventually(lambda: "a" in settings)
        own_sidecar.stop(signal.SIGKILL)
        eventually(lambda: settings.stale)
        assert settings.get("a") == "old"
        start_empty(own_sidecar, settings)
        own_sidecar.set("application", {"a": "shared", "b": "shared"})
        eventually(lambda: "b" in settings)
        assert settings.get("a", "default") == "old" and settings.stale
        own_sidecar.set("app", {"a": "new"})
        eventually(lambda: settings.get("a", "") == "new" and not settings.stale)
        eventually(lambda: own_sidecar.instances("app") == [registration.id])


def test_placeholders_do_not_take_their_defaults_after_a_partial_restore(own_sidecar: Sidecar) -> None:
    own_sidecar.set("application", {"host": "production"})
    own_sidecar.set("app", {"url": "db://${host:localhost}"})
    with Client(own_sidecar.address).settings("app") as settings:
        eventually(lambda: "url" in settings)
        own_sidecar.stop(signal.SIGKILL)
        start_empty(own_sidecar, settings)
        own_sidecar.set("app", {"url": "db://${host:localhost}", "added": "${host:localhost}"})
        eventually(lambda: "added" in settings)
        assert settings.get("url") == "db://production" and settings.stale
        with pytest.raises(QuorateError, match="restore them"):
            settings.get("added", "default")
        own_sidecar.set("application", {"host": "restored"})
        eventually(lambda: settings.get("url") == "db://restored" and not settings.stale)
        assert settings.get("added") == "restored"


def test_another_ensemble_with_settings_replaces_those_of_every_context(own_sidecar: Sidecar) -> None:
    data, saved = own_sidecar.directory / "data", own_sidecar.directory / "saved"
    own_sidecar.set("application", {"db": "good"})
    own_sidecar.stop(signal.SIGKILL)
    data.rename(saved)
    own_sidecar.start()
    own_sidecar.set("app", {"db": "bad"})
    with Client(own_sidecar.address).settings("app") as settings:
        assert settings.get("db") == "bad"
        own_sidecar.stop(signal.SIGKILL)
        shutil.rmtree(data)
        saved.rename(data)
        own_sidecar.start()
        eventually(lambda: settings.get("db", "") == "good" and not settings.stale)


def test_views_apply_single_changes_in_order(client: Client, sidecar: Sidecar) -> None:
    def register(id: str) -> None:
        sidecar.post("services/register", service="changes", id=id, address="127.0.0.1", port=80, checks=[{"ttl_ms": 600_000}])

    register("b")
    sidecar.set("changes", {"kept": "1", "gone": "2"})
    with client.service("changes") as service, client.settings("changes") as settings:
        [first] = service.instances
        for id in "dac":
            register(id)
        sidecar.post("services/deregister", service="changes", id="c")
        sidecar.set("changes", {"gone": None, "added": "${kept}"})
        register("e")
        eventually(lambda: [instance.id for instance in service.instances] == list("abde") and "added" in settings)
        # A whole list would have replaced it.
        assert service.instances[1] is first
        assert (settings.get("kept"), settings.get("added"), "gone" in settings) == ("1", "1", False)
