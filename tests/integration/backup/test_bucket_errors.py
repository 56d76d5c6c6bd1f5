"""The real S3 client, against a server that fails, hangs or is slow."""

import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import chain, cycle, repeat

import pytest

from kvd.errors import ArchiveCorrupt, ArchiveError, ArchiveUnreachable
from kvd.features.backup.archive import stores
from kvd.features.backup.archive.stores import open_store
from tests.unit.net.tls.helpers import Certificates


class Handler(BaseHTTPRequestHandler):
    def serve(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self.headers)
        self.server.method, self.server.path = self.command, self.path
        status, chunks = self.server.respond()
        self.send_response(status)
        self.send_header("Content-Length", sum(map(len, chunks)))
        self.send_header("ETag", '"1"')
        self.end_headers()
        for number, chunk in enumerate(chunks):
            time.sleep(0.05 * bool(number))
            self.wfile.write(chunk)

    do_GET = do_PUT = do_POST = do_DELETE = serve


@pytest.fixture
def server(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.respond = [], lambda: (200, [])
        for name in ("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"):
            monkeypatch.setenv(name, f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize(
    ("status", "code", "expected"),
    [
        (503, "SlowDown", ArchiveUnreachable),
        (429, "TooManyRequests", ArchiveUnreachable),
        (400, "RequestTimeout", ArchiveUnreachable),
        (404, "", ArchiveUnreachable),
        (404, "NoSuchKey", ArchiveCorrupt),
        (404, "NoSuchBucket", ArchiveError),
        (403, "AccessDenied", ArchiveError),
        (400, "ExpiredToken", ArchiveError),
        (400, "KMS.DisabledException", ArchiveError),
        (400, "KMS.ThrottlingException", ArchiveUnreachable),
        (301, "PermanentRedirect", ArchiveError),
        (501, "NotImplemented", ArchiveError),
    ],
)
def test_only_a_missing_key_counts_as_lost_data(server, status, code, expected):
    body = f"<Error><Code>{code}</Code></Error>" if code else "no backend"
    server.respond = lambda: (status, [body.encode()])
    with pytest.raises(ArchiveError) as caught:
        open_store("s3://bucket").get("a", "b")
    assert caught.type is expected


@pytest.mark.parametrize(
    ("has_tls", "advice"), [(True, "SSL_CERT_FILE"), (False, "does not speak TLS")]
)
def test_tls_misconfiguration_is_named_and_not_retried(
    server, monkeypatch, tmp_path, has_tls, advice
):
    if has_tls:
        files, path = Certificates().files, tmp_path / "server.pem"
        path.write_bytes(files["server.pem"] + files["server.key"])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(path)
        server.finish_request = lambda it, _: context.wrap_socket(it, server_side=True)
    else:
        server.finish_request = lambda it, _: (it.recv(1 << 16), it.send(b"HTTP/1.1 "))
    server.handle_error = lambda *_: None
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"https://127.0.0.1:{server.server_port}")
    with pytest.raises(ArchiveError, match=advice) as caught:
        open_store("s3://bucket").list_directories()
    assert caught.type is ArchiveError


@pytest.mark.parametrize("setting", ["", "when_required", "WHEN_REQUIRED"])
def test_upload_has_the_checksum_that_object_lock_needs(server, monkeypatch, setting):
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", setting)
    open_store("s3://bucket").put("a", "b", b"data")
    assert ("x-amz-checksum-sha256" in server.requests[0]) == (not setting)


def error(status, code):
    return status, [f"<Error><Code>{code}</Code></Error>".encode()]


@pytest.mark.parametrize(
    "name", ["REGION", "SESSION_TOKEN", "ENDPOINT_URL_S3", "DISABLE_BULK_DELETE"]
)
def test_empty_variable_counts_as_unset(server, monkeypatch, name):
    monkeypatch.setenv(f"AWS_{name}", "")
    open_store("s3://bucket").put("a", "b", b"data")
    (headers,) = server.requests
    assert "/us-east-1/s3/" in headers["Authorization"]
    assert "x-amz-security-token" not in headers


@pytest.mark.parametrize("is_rotated", [False, True])
def test_request_with_an_expired_token_is_repeated_if_the_file_has_the_next(
    server, monkeypatch, tmp_path, is_rotated
):
    def write_credentials(token):
        (tmp_path / "credentials").write_text(
            "[default]\naws_access_key_id = id\naws_secret_access_key = secret\n"
            f"aws_session_token = {token}\n"
        )

    def respond():
        if server.requests[-1]["x-amz-security-token"] == "new":
            return 200, [b"data"]
        write_credentials("new" if is_rotated else "old")
        return error(400, "ExpiredToken")

    write_credentials("old")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
    server.respond = respond
    if is_rotated:
        assert open_store("s3://bucket").get("a", "b") == b"data"
    else:
        with pytest.raises(ArchiveError, match="ExpiredToken"):
            open_store("s3://bucket").get("a", "b")
    assert len(server.requests) == 1 + is_rotated


def test_unusable_profile_fails_before_any_request(server, monkeypatch, tmp_path):
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    for name in ("AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE"):
        monkeypatch.setenv(name, str(tmp_path / "missing"))
    monkeypatch.setenv("AWS_PROFILE", "misspelled")
    with pytest.raises(ArchiveError, match="profile misspelled does not exist"):
        open_store("s3://bucket").list_directories()
    assert server.requests == []


@pytest.mark.parametrize("rejection", [error(501, "NotImplemented"), (405, [])])
def test_objects_are_deleted_one_by_one_without_bulk_deletion(server, rejection):
    deleted = []

    def respond():
        if server.method != "DELETE":
            return rejection
        deleted.append(server.path)
        return 204, []

    server.respond = respond
    open_store("s3://bucket").delete("a", ["b"])
    assert deleted == ["/bucket/a/b"]


def test_denied_deletion_is_an_error(server):
    server.respond = lambda: error(403, "AccessDenied")
    with pytest.raises(ArchiveError, match="AccessDenied"):
        open_store("s3://bucket").delete("a", ["b"])


def test_download_outlasts_the_timeout_while_data_arrives(server, monkeypatch):
    monkeypatch.setattr(stores, "_STALL_SECONDS", 0.25)
    server.respond = lambda: (200, [b"x"] * 30)
    assert open_store("s3://bucket").get("a", "b") == b"x" * 30


def test_hung_request_is_sent_again(server, monkeypatch):
    monkeypatch.setattr(stores, "_STALL_SECONDS", 0.5)
    released = threading.Event()

    def hang_once():
        if len(server.requests) == 1:
            released.wait()
        return 200, []

    server.respond = hang_once
    try:
        open_store("s3://bucket").put("a", "b", b"data")
    finally:
        released.set()
    assert len(server.requests) > 1


def test_timeout_grows_until_a_large_upload_fits_and_is_remembered(server, monkeypatch):
    # The timeouts are 0.06, 0.24, 0.96 and 3.84 s. The second upload gets at least
    # twice the time of the first, and so the last of these, which outlasts a stall.
    monkeypatch.setattr(stores, "_STALL_SECONDS", 0.06)
    server.respond = lambda: time.sleep(0.5) or (200, [])
    store = open_store("s3://bucket")
    store.put("a", "b", bytes(1 << 20))
    store.put("a", "c", bytes(2 << 20))
    # The server may read an abandoned attempt late, so the size identifies the upload.
    sizes = [int(headers["Content-Length"]) for headers in server.requests]
    assert sizes.count(2 << 20) == 1


def serve_behind_proxy(server, page, uses_page, listing, missing=(404, b"NoSuchKey")):
    """Act as a bucket, but send ``page`` whenever ``uses_page`` yields true."""

    def respond():
        if next(uses_page):
            return 200, [page]
        if "list-type" in server.path:
            return 200, [b"<ListBucketResult>%b</ListBucketResult>" % listing]
        status, code = missing
        return status, [b"<Error><Code>%b</Code></Error>" % code]

    server.respond = respond


PAGE = b"<html><body>Down for maintenance</body></html>"
ONE_DIRECTORY = b"<CommonPrefixes><Prefix>a/</Prefix></CommonPrefixes>"


def test_page_of_a_proxy_is_not_an_empty_archive(server):
    serve_behind_proxy(server, PAGE, repeat(True), ONE_DIRECTORY)
    with pytest.raises(ArchiveUnreachable, match="proxy"):
        open_store("s3://bucket").list_directories()


@pytest.mark.parametrize("later", [[False], [False, True]], ids=["once", "alternating"])
def test_archive_is_found_after_a_page_of_a_proxy(server, later):
    serve_behind_proxy(server, PAGE, chain([True], cycle(later)), ONE_DIRECTORY)
    assert open_store("s3://bucket").list_directories() == ["a"]


@pytest.mark.parametrize("missing", [(404, b"NoSuchKey"), (403, b"AccessDenied")])
def test_empty_bucket_is_an_empty_archive(server, missing):
    serve_behind_proxy(server, PAGE, repeat(False), b"", missing)
    assert open_store("s3://bucket").list_directories() == []
