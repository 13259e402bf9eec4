// Package deploying serves the console's pages about a deployment's plan and progress.
package deploying

import "github.com/formthefog/formation/cmd/internal/console/route"

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route { return nil }
