package console

import (
	"slices"

	"github.com/formthefog/formation/internal/owner/console/pages/app"
	"github.com/formthefog/formation/internal/owner/console/pages/appdata"
	"github.com/formthefog/formation/internal/owner/console/pages/deploying"
	"github.com/formthefog/formation/internal/owner/console/pages/nodes"
	"github.com/formthefog/formation/internal/owner/console/pages/swarm"
	"github.com/formthefog/formation/internal/owner/console/route"
)

// Pages returns the routes of all pages.
func Pages(m route.Machine) []route.Route {
	return slices.Concat(swarm.Routes(m), app.Routes(m), appdata.Routes(m), deploying.Routes(m), nodes.Routes(m))
}
