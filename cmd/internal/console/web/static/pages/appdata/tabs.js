// The tabs of an app's page that are about its releases, its data and who can read it.

/** @type {{ path: string, title: string, Tab: import("preact").ComponentType<{ app: string, instance: Go.api.Instance }> }[]} */
export const dataTabs = [];
