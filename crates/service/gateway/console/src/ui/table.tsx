// A data table. At phone width, each row becomes a block of labelled values.

import { type Child, Fragment, h } from "../core/dom";
import { formatNumber } from "../core/format";
import { Button } from "./controls";

const PAGE_ROWS = 100;
/** The limit of a table without pages. */
const MAX_ROWS = 500;

interface Paging {
  page: number;
}

interface TableProps<T> {
  rows: T[];
  /** Identifies a row across updates. Required if rows can move and contain controls. */
  rowKey?: (row: T) => string;
  /** Maps each column heading to the function that renders its cells. */
  columns: Record<string, (row: T) => Child>;
  actions?: (row: T) => Child;
  /** Splits the rows into pages, and stores the current one. */
  paging?: Paging;
  /** Replaces the table when there are no rows. */
  empty?: Child;
}

export function Table<T>({ rows, rowKey, columns, actions, paging, empty }: TableProps<T>) {
  if (rows.length === 0) return typeof empty === "string" ? <p class="table-note">{empty}</p> : empty;
  const lastPage = Math.ceil(rows.length / PAGE_ROWS) - 1;
  if (paging) paging.page = Math.max(0, Math.min(paging.page, lastPage));
  const start = (paging?.page ?? 0) * PAGE_ROWS;
  const visible = rows.slice(start, start + (paging ? PAGE_ROWS : MAX_ROWS));
  return (
    <>
      <table>
        <thead>
          <tr>
            {Object.keys(columns).map((heading) => (
              <th scope="col">{heading}</th>
            ))}
            {actions && (
              <th scope="col">
                <span class="visually-hidden">Actions</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {visible.map((row) => (
            <tr key={rowKey?.(row)}>
              {Object.entries(columns).map(([heading, cell]) => (
                <td data-label={heading}>{cell(row)}</td>
              ))}
              {actions && <td class="actions">{actions(row)}</td>}
            </tr>
          ))}
        </tbody>
      </table>
      {paging && lastPage > 0 && (
        <footer>
          <p class="hint" role="status">
            {formatNumber(start + 1)} to {formatNumber(start + visible.length)} of {formatNumber(rows.length)}
          </p>
          <div class="row">
            <Button aria-disabled={paging.page === 0} onclick={() => (paging.page -= 1)}>
              Previous
            </Button>
            <Button aria-disabled={paging.page === lastPage} onclick={() => (paging.page += 1)}>
              Next
            </Button>
          </div>
        </footer>
      )}
      {!paging && rows.length > MAX_ROWS && (
        <p class="table-note">
          Showing the first {MAX_ROWS} of {formatNumber(rows.length)}.
        </p>
      )}
    </>
  );
}

interface ShortTableProps<T> extends TableProps<T> {
  limit: number;
  /** The plural for the rows. */
  noun: string;
  state: { isExpanded: boolean };
}

/** Shows the first `limit` rows, and a button for the others. */
export function ShortTable<T>({ limit, noun, state, rows, ...props }: ShortTableProps<T>) {
  return (
    <>
      <Table {...props} rows={state.isExpanded ? rows : rows.slice(0, limit)} />
      {rows.length > limit && (
        <footer class="end">
          <Button aria-expanded={state.isExpanded} onclick={() => (state.isExpanded = !state.isExpanded)}>
            {state.isExpanded ? `Show fewer ${noun}` : `Show ${rows.length} ${noun}`}
          </Button>
        </footer>
      )}
    </>
  );
}
