// Buttons and form controls.

import { type Attributes, type Child, h } from "../core/dom";
import { Icon, type IconName } from "./icon";

interface ButtonProps extends Attributes {
  variant?: "primary" | "danger" | "quiet";
  icon?: IconName;
  /** Shows a spinner. Unlike `disabled`, this keeps the keyboard focus on the button. */
  busy?: boolean;
  children?: Child;
}

export function Button({ variant, icon, busy, children, ...attributes }: ButtonProps) {
  return (
    <button type="button" class={`button ${variant ?? ""}`} aria-disabled={busy} {...attributes}>
      {busy ? <span class="spinner" /> : icon && <Icon name={icon} />}
      {children}
    </button>
  );
}

export function IconButton(props: Attributes & { icon: IconName; label: string; onclick: () => void }) {
  const { label, ...attributes } = props;
  return <Button class="button quiet square" aria-label={label} title={label} {...attributes} />;
}

/** A link that looks like a button. A link cannot be disabled, so it then becomes a button. */
export function ButtonLink({ href, ...props }: ButtonProps & { href: string }) {
  if (props.disabled) return <Button {...props} />;
  return (
    <a class={`button ${props.variant ?? ""}`} href={href}>
      {props.icon && <Icon name={props.icon} />}
      {props.children}
    </a>
  );
}

export function Form({ onSubmit, children }: { onSubmit: () => void; children: Child }) {
  const submit = (event: Event) => {
    event.preventDefault();
    onSubmit();
  };
  return (
    <form class="form" onsubmit={submit}>
      {children}
    </form>
  );
}

/** Returns the attributes that bind a control's value to `state[key]`. */
export function bind<K extends string>(state: Record<NoInfer<K>, string>, key: K): Attributes {
  return { value: state[key], oninput: (event) => (state[key] = inputValue(event)) };
}

export function inputValue(event: Event): string {
  return (event.target as HTMLInputElement).value;
}

/** An `afterRender` callback. The `autofocus` attribute works only once per page load. */
export function focusOnCreate(element: HTMLElement, created: boolean): void {
  if (created) element.focus();
}

/** Turns off the browser's text corrections, which would damage names and YAML. */
export const VERBATIM = { autocomplete: "off", autocapitalize: "none", autocorrect: "off", spellcheck: "false" };

export function Field(props: Attributes & { id: string; label: Child; hint?: string }) {
  const { label, hint, ...attributes } = props;
  return (
    <div class="field">
      <label for={props.id}>{label}</label>
      <input {...VERBATIM} aria-describedby={hint && `${props.id}-hint`} {...attributes} />
      {hint && (
        <p class="hint" id={`${props.id}-hint`}>
          {hint}
        </p>
      )}
    </div>
  );
}

/** A field with several lines, which grows with its text. */
export function TextArea(props: Attributes & { id: string; label: string; hint: string; value?: string }) {
  const { label, hint, ...attributes } = props;
  const rows = props.value?.split("\n").length;
  return (
    <div class="field">
      <label for={props.id}>{label}</label>
      <textarea {...VERBATIM} rows={rows} aria-describedby={`${props.id}-hint`} {...attributes} />
      <p class="hint" id={`${props.id}-hint`}>
        {hint}
      </p>
    </div>
  );
}

export function Search({ label, ...attributes }: Attributes & { label: string }) {
  return <input type="search" aria-label={label} placeholder={label} {...VERBATIM} {...attributes} />;
}

/** Whether any of `texts` contains the search query, ignoring case. */
export function matches(query: string, ...texts: (string | undefined)[]): boolean {
  return texts.join(" ").toLowerCase().includes(query.trim().toLowerCase());
}

interface ChoiceProps<T> {
  label: string;
  options: readonly T[];
  value: T;
  onChange: (value: T) => void;
}

export function Select<T extends string>({ label, options, value, onChange }: ChoiceProps<T>) {
  return (
    <label class="inline-label">
      {label}
      <select aria-label={label} value={value} oninput={(event) => onChange(inputValue(event) as T)}>
        {options.map((option) => (
          <option key={option}>{option}</option>
        ))}
      </select>
    </label>
  );
}

export function Segmented<T extends string>({ label, options, value, onChange }: ChoiceProps<T>) {
  return (
    <div class="segmented" role="group" aria-label={label}>
      {options.map((option) => (
        <button type="button" aria-pressed={option === value} onclick={() => onChange(option)}>
          {option}
        </button>
      ))}
    </div>
  );
}

export function Checkbox<K extends string>(props: { state: Record<NoInfer<K>, boolean>; name: K; children: Child }) {
  const { state, name, children } = props;
  return (
    <label class="inline-label">
      <input type="checkbox" checked={state[name]} onchange={() => (state[name] = !state[name])} />
      {children}
    </label>
  );
}

/** The values that a field with the attribute `list` offers. */
export function Suggestions({ id, values }: { id: string; values: string[] }) {
  return (
    <datalist id={id}>
      {values.map((value) => (
        <option key={value}>{value}</option>
      ))}
    </datalist>
  );
}
