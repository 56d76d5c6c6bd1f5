"""A misspelled protection stops the member, and other unknown names do not."""

import pytest

from kvd.server.options.near_misses import PROTECTIONS
from tests.unit.server.options.load_helpers import load_config, problems

HTTPS = """\
listen-client-urls: https://10.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
cert-file: c
key-file: k
"""
BITNAMI_VARIABLES = """
BASE_DIR BIN_DIR CLUSTER_DOMAIN CONF_DIR CONF_FILE DAEMON_GROUP DAEMON_USER
DEFAULT_CONF_DIR DISABLE_PRESTOP DISABLE_STORE_MEMBER_ID DISASTER_RECOVERY
EXTRA_AUTH_FLAGS INIT_SNAPSHOTS_DIR INIT_SNAPSHOT_FILENAME NEW_MEMBERS_ENV_FILE ON_K8S
SNAPSHOTS_DIR SNAPSHOT_HISTORY_LIMIT START_FROM_SNAPSHOT TMP_DIR VOLUME_DIR
"""
SCRIPT_VARIABLES = """
CA CACERT CAFILE CA_CERT CERT CLIENT_CERT CLIENT_CERT_DIR CRL DATA DATA_DIR_1 DATA_PATH
DIR ENDPOINTS HOST HOSTS PASSWORD PEER_CA PEER_CERT ROOT ROOT_USER BACKUP_DIR
BACKUP_FILE BACKUP_KEY TRUSTED_CA VERSION
"""


def errors(file="", **others):
    return [line for line in problems(file, **others) if not line.startswith("warning")]


def misspellings(name):
    yield name.replace("-", "_")
    yield name.title().replace("-", "")
    yield name.replace("-", "\u2013")
    yield f"--{name}"
    yield name[:-1]
    yield f"{name}s"
    yield f"x{name[1:]}"
    yield name[1::-1] + name[2:]


@pytest.mark.parametrize("option", PROTECTIONS)
@pytest.mark.parametrize("new", [True, False])
def test_misspelled_protection_is_rejected(option, new):
    for name in misspellings(option):
        (line,) = errors(f"{name}: 'true'", new=new)
        assert line.startswith(f'{option}: not set, but "{name}" (kvd.yml:1) seems')


@pytest.mark.parametrize(
    ("file", "option"),
    [
        ("client-transport-security: {trusted_ca_file: a}", "trusted-ca-file"),
        ("client-transport-security: {ca_file: a}", "trusted-ca-file"),
        ("client-transport-security: {allowed-cns: [a]}", "client-cert-allowed-cn"),
        ("client-transport-security: {root-password-file: p}", "root-password-file"),
        ("peer-transport-security: {client_cert_auth: true}", "peer-client-cert-auth"),
        ("peer-transport-security: {peer_crl_file: r}", "peer-crl-file"),
        ("peer_transport_security: {trusted-ca-file: a}", "peer-trusted-ca-file"),
        ("client-transport-securty: {client-cert-auth: true}", "client-cert-auth"),
        ("client-cert-auth: false\nclient_cert_auth: true", "client-cert-auth"),
        ("root-password-file: ''\nroot-password: hunter2", "root-password-file"),
    ],
)
def test_protection_is_recognized_in_a_section_and_beside_its_default(file, option):
    (line,) = errors(file)
    assert line.startswith(f"{option}: not set")


def test_clients_setting_does_not_excuse_a_peers_line_with_no_break_spaces():
    file = "trusted-ca-file: a\npeer-transport-security:\n\xa0\xa0trusted-ca-file: a\n"
    (line,) = errors(HTTPS + file)
    assert r'"\xa0\xa0trusted-ca-file" (kvd.yml:7) is ignored; indent it' in line


@pytest.mark.parametrize(
    ("variable", "option"),
    [
        ("ETCD_ROOT_PASSWORD", "root-password-file"),
        ("KVD_ROOT_PASSWORD", "root-password-file"),
        ("ETCD_ROOT_PASSWORD_FILE", "root-password-file"),
        ("ETCD_BACKUP_KEY_FILE", "backup-key-file"),
    ],
)
def test_ignored_variable_for_a_secret_needs_the_real_option(variable, option):
    lines = problems(environ={variable: "hunter2"})
    assert lines[0].startswith(f"{option}: not set")
    assert "hunter2" not in str(lines)
    assert load_config(
        f"{option}: f", environ={variable: "hunter2"}
    ).has_unknown_options


@pytest.mark.parametrize(
    "file",
    [
        "client_cert_auth: false",
        "trusted_ca_file: ''",
        "client_transport_security: {cert-file: c, client-cert-auth: false}",
        HTTPS + "client_cert_auth: true\ntrusted-ca-file: a",
        HTTPS + "trusted_ca_file: a\nca-file: a",
        "x-tls: &tls {trusted-ca-file: a}\npeer-transport-security: *tls",
        "root_password_file: p\nproxy: 'on'",
        "snapshot_count: 5",
    ],
)
def test_near_miss_that_leaves_nothing_open_is_only_a_warning(file):
    assert "unknown option" in load_config(file).warnings[0]


def test_variables_of_images_scripts_and_services_are_let_through():
    names = (BITNAMI_VARIABLES + SCRIPT_VARIABLES).split()
    environ = {f"ETCD_{name}": "x" for name in names}
    links = {"ETCD_SERVICE_HOST": "10.0.0.1", "KVD_PORT": "tcp://10.0.0.1:2379"}
    assert len(load_config(environ=environ | links).warnings) == len(environ)


def test_options_own_name_takes_effect_in_its_section():
    """etcd's old sample file has ``peer-client-cert-auth`` there."""
    file = "peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: a}"
    assert load_config(file).config.peer_client_cert_auth


def test_misspelled_data_dir_is_rejected_only_while_the_directory_in_use_is_empty():
    (line,) = errors("data_dir: real")
    assert line.startswith("data-dir: not set")
    assert errors("data_dir: real", environ={"KVD_DEFAULT_DATA_DIR": "image"}) == [line]
    assert load_config("data_dir: real", new=False).config.data_dir == "default.kvd"
    assert load_config("data-dir: a", environ={"ETCD_DATADIR": "a"}).has_unknown_options
