// The tabs of an app's page that are about its releases, its data and who can read it.
import { DataTab } from "./data.js";
import { ReleasesTab } from "./releases.js";
import { SecretsTab } from "./secrets.js";
import { TrustTab } from "./trust.js";

/** @type {{ path: string, title: string, Tab: import("preact").ComponentType<import("./shared.js").TabProps> }[]} */
export const dataTabs = [
  { path: "releases", title: "Releases", Tab: ReleasesTab },
  { path: "data", title: "Data", Tab: DataTab },
  { path: "secrets", title: "Secrets", Tab: SecretsTab },
  { path: "trust", title: "Who can read it", Tab: TrustTab },
];
