"""Shrinks screenshots to a small palette, so that they can be committed."""

import zlib
from base64 import b64decode, b64encode
from struct import pack

from playwright.sync_api import Page

COLORS = 64

# Returns a picture's palette and its pixels as palette indexes. Each row starts with a
# zero, PNG's marker for an unfiltered row. Rare colors map to the nearest one.
PIXELS = """async ([picture, most]) => {
    const bytes = Uint8Array.from(atob(picture), (letter) => letter.charCodeAt(0));
    const bitmap = await createImageBitmap(new Blob([bytes]));
    const { width, height } = bitmap;
    const context = new OffscreenCanvas(width, height).getContext("2d");
    context.drawImage(bitmap, 0, 0);
    const { data } = context.getImageData(0, 0, width, height);
    const color = (at) => (data[at] << 16) | (data[at + 1] << 8) | data[at + 2];
    const counts = new Map();
    for (let at = 0; at < data.length; at += 4) {
        counts.set(color(at), (counts.get(color(at)) ?? 0) + 1);
    }
    const colors = [...counts].sort((a, b) => b[1] - a[1]).map(([each]) => each);
    const parts = (one) => [one >> 16, (one >> 8) & 255, one & 255];
    const far = (one, other) =>
        parts(one).reduce((sum, part, at) => sum + (part - parts(other)[at]) ** 2, 0);
    const kept = colors.slice(0, most);
    const numbers = new Map(colors.map((one) => [
        one,
        kept.reduce((best, other, at) =>
            (far(one, other) < far(one, kept[best]) ? at : best), 0),
    ]));
    let lines = "";
    for (let at = 0; at < data.length; at += 4) {
        if (at % (4 * width) === 0) lines += "\\0";
        lines += String.fromCharCode(numbers.get(color(at)));
    }
    const palette = kept.map((one) => String.fromCharCode(...parts(one))).join("");
    return [width, height, btoa(palette), btoa(lines)];
}"""


def with_palette(page: Page, picture: bytes) -> bytes:
    """
    Convert a PNG to 64 colors, which takes a third of the space.

    :param page: any browser page, used to decode the pixels.
    """
    requested = [b64encode(picture).decode(), COLORS]
    width, height, colors, lines = page.evaluate(PIXELS, requested)
    return b"\x89PNG\r\n\x1a\n" + b"".join(
        pack(">I", len(data)) + kind + data + pack(">I", zlib.crc32(kind + data))
        for kind, data in (
            (b"IHDR", pack(">IIBBBBB", width, height, 8, 3, 0, 0, 0)),
            (b"PLTE", b64decode(colors)),
            (b"IDAT", zlib.compress(b64decode(lines), 9)),
            (b"IEND", b""),
        )
    )
