// A minimal virtual DOM. It updates elements in place, so focus, selection and scroll positions survive a redraw.
// Strings always become text nodes and are never parsed as HTML.

export type Child = VirtualElement | string | number | boolean | null | undefined | Child[];

/** Renders the current state. Called on every redraw. */
export type View = () => Child;

type Handlers = { [Name in keyof HTMLElementEventMap as `on${Name}`]?: (event: HTMLElementEventMap[Name]) => void };

export interface Attributes extends Handlers {
  /** Identifies the element among its siblings. Defaults to its position. */
  key?: string | number;
  /** Called after each redraw, when the element is in the document. */
  afterRender?: (element: HTMLElement, created: boolean) => void;
  [name: string]: unknown;
}

interface VirtualElement {
  tag: string;
  attributes: Attributes;
  children: Child[];
}

interface MountedNode {
  node: Element | Text;
  attributes: Attributes;
  children: Map<string, MountedNode>;
}

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

let renderRoot: (() => void) | undefined;
let redrawScheduled = false;
const afterRenderQueue: (() => void)[] = [];

/** The JSX factory. Components are stateless functions. */
export function h(
  tag: string | ((props: Attributes) => Child),
  attributes: Attributes | null,
  ...children: Child[]
): Child {
  if (typeof tag === "string") return { tag, attributes: attributes ?? {}, children };
  // A component that spreads its attributes passes its children on with them.
  return children.length === 0 ? tag({ children, ...attributes }) : tag({ ...attributes, children });
}

export function Fragment({ children }: { children?: Child }): Child {
  return children;
}

/** Schedules a redraw. Event handlers, actions and pollers call this automatically. */
export function redraw(): void {
  if (redrawScheduled) return;
  redrawScheduled = true;
  requestAnimationFrame(() => {
    redrawScheduled = false;
    renderRoot?.();
  });
}

export function mount(root: Element, view: View): void {
  const mounted = new Map<string, MountedNode>();
  renderRoot = () => {
    const focused = document.activeElement;
    patchChildren(root, mounted, view());
    for (const callback of afterRenderQueue.splice(0)) callback();
    // The browser drops focus when an element is moved or removed.
    if (focused instanceof HTMLElement && focused !== document.body && document.activeElement === document.body) {
      (focused.isConnected ? focused : root.querySelector("main"))?.focus({ preventScroll: true });
    }
  };
  renderRoot();
}

/** Yields children with unique keys. Empty children count as positions, so a condition never shifts its siblings. */
function* flatten(child: Child, path = "", index = 0): Generator<[string, VirtualElement | string]> {
  if (Array.isArray(child)) {
    for (const [position, item] of child.entries()) yield* flatten(item, `${path}/${index}`, position);
  } else if (typeof child === "string" || typeof child === "number") {
    yield [`${path}/${index}`, String(child)];
  } else if (child && child !== true) {
    const { key } = child.attributes;
    yield [`${path}/${child.tag}${key === undefined ? `:${index}` : `#${key}`}`, child];
  }
}

function patchChildren(parent: Element, mounted: Map<string, MountedNode>, children: Child): void {
  const desired = new Map(flatten(children));
  for (const [key, { node }] of mounted) {
    if (desired.has(key)) continue;
    node.remove();
    mounted.delete(key);
  }
  let next = parent.firstChild;
  for (const [key, child] of desired) {
    const existing = mounted.get(key);
    const entry = existing ?? createNode(parent, child);
    const { node } = entry;
    mounted.set(key, entry);
    if (typeof child === "string") {
      if (node.nodeValue !== child) node.nodeValue = child;
    } else if (node instanceof Element) {
      // Children come first because a select's value must match an existing option.
      patchChildren(node, entry.children, child.children);
      patchAttributes(node, entry, child.attributes);
      const { afterRender } = child.attributes;
      if (afterRender && node instanceof HTMLElement) afterRenderQueue.push(() => afterRender(node, !existing));
    }
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function createNode(parent: Element, child: VirtualElement | string): MountedNode {
  const node =
    typeof child === "string"
      ? document.createTextNode(child)
      : document.createElementNS(child.tag === "svg" ? SVG_NAMESPACE : parent.namespaceURI, child.tag);
  return { node, attributes: {}, children: new Map() };
}

function patchAttributes(element: Element, entry: MountedNode, attributes: Attributes): void {
  for (const name of Object.keys({ ...entry.attributes, ...attributes })) {
    const value = attributes[name];
    if (name === "key" || name === "afterRender") continue;
    if (name.startsWith("on")) {
      Reflect.set(element, name, (event: Event) => {
        if (typeof value === "function") Reflect.apply(value, undefined, [event]);
        redraw();
      });
    } else if (name === "value" || name === "checked") {
      if (Reflect.get(element, name) !== value) Reflect.set(element, name, value);
    } else if (value !== entry.attributes[name]) {
      setAttribute(element, name, value);
    }
  }
  entry.attributes = attributes;
}

function setAttribute(element: Element, name: string, value: unknown): void {
  const isAriaState = typeof value === "boolean" && name.startsWith("aria-");
  if (typeof value === "string" || typeof value === "number" || isAriaState) element.setAttribute(name, String(value));
  else element.toggleAttribute(name, value === true);
}
