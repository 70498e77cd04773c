// The interface between the Rust end-to-end tests and these scripts.

/** Parses the JSON argument that `e2e::interop::run_script` passes. */
export function readInput<T>(): T {
  if (process.argv.length !== 3) throw new Error("usage: node SCRIPT JSON");
  return JSON.parse(process.argv[2]) as T;
}
