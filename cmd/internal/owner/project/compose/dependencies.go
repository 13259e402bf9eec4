package compose

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
)

// loadChecked is loader.LoadWithContext, but with its own search for a cycle of dependencies. The library walks every path,
// which takes hours for a few layers of services. So the library checks the project without the dependencies between
// active services, which can be wrong only by forming a cycle.
func loadChecked(ctx context.Context, d types.ConfigDetails, configure func(*loader.Options)) (*types.Project, error) {
	var options *loader.Options
	model, err := loader.LoadModelWithContext(ctx, d, configure, func(o *loader.Options) { options = o })
	if err != nil {
		return nil, err
	}
	services, _ := model["services"].(map[string]any)
	graph, err := loadGraph(services, *options, d)
	if err != nil {
		return nil, err
	}
	for name := range graph { // any order: each service is changed alone
		if edges, ok := services[name].(map[string]any)["depends_on"].(map[string]any); ok {
			maps.DeleteFunc(edges, func(other string, _ any) bool { _, isActive := graph[other]; return isActive })
		}
	}
	p, err := loader.ModelToProject(model, options, d)
	if err != nil {
		return nil, err
	}
	for name, s := range p.Services { // any order: as above
		s.DependsOn = graph[name].DependsOn
		p.Services[name] = s
	}
	return p, checkCycles(graph)
}

// loadGraph returns the active services with nothing but their dependencies.
func loadGraph(services map[string]any, options loader.Options, d types.ConfigDetails) (types.Services, error) {
	outline := map[string]any{}
	for name, service := range services { // any order: it fills a map
		keys := map[string]any{}
		for _, k := range []string{"depends_on", "profiles"} {
			if value, ok := service.(map[string]any)[k]; ok {
				keys[k] = value
			}
		}
		outline[name] = keys
	}
	options.SkipConsistencyCheck = true
	p, err := loader.ModelToProject(map[string]any{"services": outline}, &options, d)
	if err != nil {
		return nil, err
	}
	return p.Services, nil
}

// checkCycles visits each service once.
func checkCycles(services types.Services) error {
	isDone := map[string]bool{}
	var visit func(path []string, name string) error
	visit = func(path []string, name string) error {
		if isDone[name] {
			return nil
		}
		if at := slices.Index(path, name); at >= 0 {
			return fmt.Errorf("dependency cycle detected: %s -> %s", strings.Join(path[at:], " -> "), name)
		}
		path = append(path, name)
		for _, other := range sortedKeys(services[name].DependsOn) {
			if err := visit(path, other); err != nil {
				return err
			}
		}
		isDone[name] = true
		return nil
	}
	for _, name := range sortedKeys(services) {
		if err := visit(nil, name); err != nil {
			return err
		}
	}
	return nil
}
