// xterm, within the content security policy.
import { visible } from "../../core/html.js";
import { loadStylesheet } from "./stylesheet.js";

const maxUnshownBytes = 4 << 20;

/** Loads the large library, when the user opens a shell. */
export async function loadXterm() {
  const [{ Terminal }, { FitAddon }] = await Promise.all([
    import("@xterm/xterm"),
    import("@xterm/addon-fit"),
    loadStylesheet("/lib/xterm.css"),
  ]);
  // The policy forbids style attributes and style elements, and xterm uses both. Their texts go through the CSS
  // object model instead. xterm's option documentOverride would be tidier, but it misses some of them.
  HTMLSpanElement.prototype.setAttribute = function (name, value) {
    if (name === "style") this.style.cssText = value;
    else Element.prototype.setAttribute.call(this, name, value);
  };
  return { Terminal, FitAddon };
}

/**
 * Opens a terminal, which creates all its style elements at once, and returns the sheets that stand in for them.
 * @param {import("@xterm/xterm").Terminal} terminal
 * @param {HTMLElement} element
 */
function openWithSheets(terminal, element) {
  /** @type {CSSStyleSheet[]} */
  const sheets = [];
  const create = document.createElement.bind(document);
  const createElement = (/** @type {string} */ tag) => {
    if (tag !== "style") return create(tag);
    const sheet = new CSSStyleSheet();
    sheets.push(sheet);
    document.adoptedStyleSheets = [...document.adoptedStyleSheets, sheet];
    return Object.defineProperty(create("template"), "textContent", { set: (css) => sheet.replaceSync(css) });
  };
  Object.assign(document, { createElement });
  try {
    terminal.open(element);
  } finally {
    Reflect.deleteProperty(document, "createElement");
  }
  return sheets;
}

/**
 * A guest chooses the text of a link, so the user sees its address before it opens.
 * @type {import("@xterm/xterm").ILinkHandler}
 */
const linkHandler = {
  activate(_, url) {
    if (/^https?:\/\//i.test(url) && confirm(`Open this address from the guest?\n\n${visible(url)}`))
      open(url, "_blank", "noopener,noreferrer");
  },
};

/**
 * Shows a terminal that fills an element. Nothing connects it to the clipboard or the page's title.
 * @param {Awaited<ReturnType<typeof loadXterm>>} xterm
 * @param {HTMLElement} element
 * @param {boolean} screenReaderMode
 */
export function openScreen({ Terminal, FitAddon }, element, screenReaderMode) {
  const { backgroundColor: background, color: foreground, fontFamily } = getComputedStyle(element);
  const terminal = new Terminal({
    theme: { background, foreground, cursor: foreground },
    fontFamily,
    fontSize: 13,
    lineHeight: 1.2,
    minimumContrastRatio: 4.5,
    scrollback: 5000,
    screenReaderMode,
    linkHandler,
    logLevel: "off",
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey)); // the browser moves the focus
  const sheets = openWithSheets(terminal, element);
  fit.fit();
  const resizes = new ResizeObserver(() => fit.fit());
  resizes.observe(element);
  let [unshown, dropping] = [0, false];
  return {
    terminal,
    /**
     * Drops output while the screen is far behind, because a WebSocket cannot slow its sender.
     * @param {Uint8Array} bytes
     */
    write(bytes) {
      if (unshown > (dropping ? 0 : maxUnshownBytes)) {
        if (!dropping) terminal.write("\r\n[output came too fast, and some was dropped]\r\n");
        dropping = true;
        return;
      }
      [unshown, dropping] = [unshown + bytes.length, false];
      terminal.write(bytes, () => {
        unshown -= bytes.length;
      });
    },
    close() {
      resizes.disconnect();
      terminal.dispose();
      document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => !sheets.includes(sheet));
    },
  };
}
