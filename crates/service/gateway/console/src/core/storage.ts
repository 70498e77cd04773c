// Web Storage access that tolerates disabled or full storage. The console works without the stored values.

function tolerantStorage(name: "localStorage" | "sessionStorage") {
  function access<T>(operation: (storage: Storage) => T): T | undefined {
    try {
      return operation(window[name]);
    } catch {
      return undefined;
    }
  }
  return {
    get: (key: string) => access((storage) => storage.getItem(key)) ?? undefined,
    set: (key: string, value: string) => access((storage) => storage.setItem(key, value)),
    clear: () => access((storage) => storage.clear()),
  };
}

export const preferences = tolerantStorage("localStorage");

/** Input that survives a reload or a new sign-in in the same browser tab. Cleared at sign-out. */
export const drafts = tolerantStorage("sessionStorage");
