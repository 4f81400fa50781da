// Converts bytes to and from hexadecimal, and shows a hex dump.
// Only visible lines are in the DOM, because a megabyte has 65,536.

import { h, replace } from "/page/js/dom.js";

const PER_LINE = 16;
const LINE = 20;
const MORE = 10;
const DIGITS = "0123456789abcdef";

/** The bytes as pairs of digits, separated by spaces and line breaks. */
export function editableHex(bytes) {
  const codes = new Uint8Array(bytes.length * 3);
  for (let at = 0; at < bytes.length; at++) {
    codes[3 * at] = DIGITS.charCodeAt(bytes[at] >> 4);
    codes[3 * at + 1] = DIGITS.charCodeAt(bytes[at] & 15);
    codes[3 * at + 2] = ((at + 1) % PER_LINE ? " " : "\n").charCodeAt(0);
  }
  return new TextDecoder().decode(codes.subarray(0, -1));
}

/** The inverse of `editableHex`, for any spacing between bytes. Null unless `text` consists of pairs of digits. */
export function bytesOfHex(text) {
  if (/[^0-9a-f\s]/i.test(text)) return null;
  const bytes = new Uint8Array(text.length >> 1);
  let digits = 0;
  for (const character of text.toLowerCase()) {
    const value = DIGITS.indexOf(character);
    if (value < 0 && digits % 2) return null;
    if (value < 0) continue;
    bytes[digits >> 1] |= digits % 2 ? value : value << 4;
    digits++;
  }
  return digits % 2 ? null : bytes.subarray(0, digits / 2);
}

export function hexView(bytes) {
  const lines = Math.ceil(bytes.length / PER_LINE);
  const sizer = h("div.hex-sizer");
  const element = h(
    "div.value.hex",
    { tabindex: 0, role: "region", "aria-label": `Bytes in hexadecimal, ${lines} lines` },
    sizer,
  );
  sizer.style.height = `${lines * LINE + 16}px`;
  const draw = () => {
    const first = Math.max(0, Math.floor(element.scrollTop / LINE) - MORE);
    const last = Math.min(
      lines,
      Math.ceil((element.scrollTop + (element.clientHeight || 600)) / LINE) + MORE,
    );
    const rows = [];
    for (let line = first; line < last; line++) rows.push(row(bytes, line));
    replace(sizer, rows);
  };
  element.addEventListener("scroll", () => requestAnimationFrame(draw), { passive: true });
  new ResizeObserver(draw).observe(element);
  draw();
  return element;
}

function row(bytes, line) {
  const part = bytes.subarray(line * PER_LINE, (line + 1) * PER_LINE);
  const { offset, hex, shown } = lineOf(part, line * PER_LINE);
  const element = h(
    "div.hex-row",
    {},
    h("span.offset", {}, offset),
    `  ${hex}  `,
    h("span.shown", {}, shown),
  );
  element.style.transform = `translateY(${line * LINE + 8}px)`;
  return element;
}

function lineOf(part, offset) {
  let hex = "";
  let shown = "";
  for (let at = 0; at < PER_LINE; at++) {
    const byte = part[at];
    if (at === PER_LINE / 2) hex += " ";
    hex += byte === undefined ? "   " : `${byte.toString(16).padStart(2, "0")} `;
    if (byte !== undefined) shown += byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·";
  }
  return { offset: offset.toString(16).padStart(6, "0"), hex, shown };
}

/** The hex dump as plain text, for comparing values. */
export function hexText(bytes) {
  const found = [];
  for (let line = 0; line < Math.ceil(bytes.length / PER_LINE); line++) {
    const { offset, hex, shown } = lineOf(
      bytes.subarray(line * PER_LINE, (line + 1) * PER_LINE),
      line * PER_LINE,
    );
    found.push(`${offset}  ${hex} ${shown}`);
  }
  return found.join("\n");
}
