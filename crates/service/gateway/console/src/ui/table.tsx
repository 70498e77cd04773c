// A data table. At phone width, each row becomes a block of labelled values.

import { type Child, Fragment, h } from "../core/dom";
import { formatNumber } from "../core/format";

const MAX_ROWS = 500;

interface TableProps<T> {
  rows: T[];
  /** Identifies a row across updates. Required if rows can move and contain controls. */
  rowKey?: (row: T) => string;
  /** Maps each column heading to the function that renders its cells. */
  columns: Record<string, (row: T) => Child>;
  actions?: (row: T) => Child;
  /** Replaces the table when there are no rows. */
  empty?: Child;
}

export function Table<T>({ rows, rowKey, columns, actions, empty }: TableProps<T>) {
  if (rows.length === 0) return typeof empty === "string" ? <p class="table-note">{empty}</p> : empty;
  return (
    <>
      <table>
        <thead>
          <tr>
            {Object.keys(columns).map((heading) => (
              <th scope="col">{heading}</th>
            ))}
            {actions && <th scope="col" aria-label="Actions" />}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, MAX_ROWS).map((row) => (
            <tr key={rowKey?.(row)}>
              {Object.entries(columns).map(([heading, cell]) => (
                <td data-label={heading}>{cell(row)}</td>
              ))}
              {actions && <td class="actions">{actions(row)}</td>}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > MAX_ROWS && (
        <p class="table-note">
          Showing the first {MAX_ROWS} of {formatNumber(rows.length)}.
        </p>
      )}
    </>
  );
}
