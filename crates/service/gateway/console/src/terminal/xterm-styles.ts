// The Content Security Policy blocks `<style>` elements and `style` attributes, but allows the CSS object model. The
// build makes xterm.js call these functions instead.

/** An element whose text is a style sheet of the document while it is connected. It has no content of its own. */
class StyleElement extends HTMLElement {
  private readonly sheet = new CSSStyleSheet();

  override get textContent(): string {
    return "";
  }

  override set textContent(rules: string | null) {
    this.sheet.replaceSync(rules ?? "");
  }

  connectedCallback(): void {
    document.adoptedStyleSheets.push(this.sheet);
  }

  disconnectedCallback(): void {
    document.adoptedStyleSheets = document.adoptedStyleSheets.filter((sheet) => sheet !== this.sheet);
  }
}

customElements.define("xterm-style", StyleElement);

export function createStyleElement(): HTMLElement {
  return new StyleElement();
}

export function setStyle(element: HTMLElement, declarations: string): void {
  element.style.cssText = declarations;
}
