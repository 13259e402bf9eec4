// Package nodes serves the console's pages about nodes, members and tickets.
package nodes

import "github.com/formthefog/formation/cmd/internal/console/route"

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route { return nil }
