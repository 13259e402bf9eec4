// Runs inside the page under test, and finds elements as a user would: by what is visible.
const browsertest = {
  /** @param {Element} element */
  nameOf(element) {
    const label = element instanceof HTMLElement && "labels" in element ? /** @type {HTMLInputElement} */ (element).labels?.[0] : undefined;
    return (element.getAttribute("aria-label") ?? (label ?? element).textContent ?? "").replace(/\s+/g, " ").trim();
  },

  /**
   * Returns the enabled control of this name in the open dialog, or else in the page. With beside, it
   * returns the one that is nearest to that text.
   * @param {string} name
   * @param {string} beside
   */
  find(name, beside) {
    const root = document.querySelector("dialog[open]") ?? document.body;
    const controls = [...root.querySelectorAll("a, button, summary, input, select, textarea, [role=button]")].filter(
      (control) => control.checkVisibility() && this.nameOf(control) === name,
    );
    const distance = (/** @type {Element} */ control) => {
      let steps = 0;
      for (let around = /** @type {Element | null} */ (control); around; around = around.parentElement, steps++) {
        if (around.textContent?.includes(beside)) return steps;
      }
      return Number.POSITIVE_INFINITY;
    };
    const [nearest] = controls.filter((control) => Number.isFinite(distance(control))).sort((a, b) => distance(a) - distance(b));
    if (!nearest) throw new Error(`no control is named ${JSON.stringify(name)}`);
    if (nearest.matches(":disabled")) throw new Error(`${JSON.stringify(name)} is disabled`);
    return /** @type {HTMLElement} */ (nearest);
  },

  /**
   * Focuses a control, which proves that a keyboard can use it.
   * @param {string} name
   * @param {string} beside
   */
  focus(name, beside) {
    const control = this.find(name, beside);
    control.focus();
    if (control.tabIndex < 0 || document.activeElement !== control) throw new Error(`the keyboard cannot reach ${JSON.stringify(name)}`);
    return control;
  },
};
