// Package app serves the console's pages about an app's replicas, usage, logs, terminal and jobs.
package app

import "github.com/formthefog/formation/cmd/internal/console/route"

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route { return nil }
