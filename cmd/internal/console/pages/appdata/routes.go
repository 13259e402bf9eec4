// Package appdata serves the console's pages about an app's releases, checkpoints, backups, secrets and readers.
package appdata

import "github.com/formthefog/formation/cmd/internal/console/route"

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route { return nil }
