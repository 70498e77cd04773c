// The types that TypeScript uses to check JSX expressions.

import type { Attributes, Child } from "./dom";

declare global {
  namespace JSX {
    type Element = Child;
    type IntrinsicElements = Record<keyof HTMLElementTagNameMap | keyof SVGElementTagNameMap, Attributes>;
    interface ElementChildrenAttribute {
      children: unknown;
    }
  }
}
