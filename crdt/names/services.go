package names

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// ServicesVariable is set in the spec of an instance whose VM runs several compose services. Its
// value is "OWN:A,B,…": the service that the instance is named after, and the services that run.
const ServicesVariable = "FORM_SERVICES"

// Service is a compose service that shares the VM of an instance.
type Service struct {
	Name     string // as in the compose file
	Instance string // the name that users and DNS know it by
}

// FormatServices returns the value of ServicesVariable.
func FormatServices(own string, services []string) string {
	return own + ":" + strings.Join(services, ",")
}

const maxServices = 14 // as run.MaxServices

var serviceLabel = strings.NewReplacer("_", "-", ".", "-")

// Services returns the services of an instance with this name and these variables, in the order of
// its pack. Beside "shop-web" runs "shop-worker", and beside its clone "test" runs "test-worker". A
// service for which that gives no DNS label has no Instance.
func Services(instance string, env map[string]string) (out []Service) {
	own, list, ok := strings.Cut(env[ServicesVariable], ":")
	if !ok {
		return nil
	}
	suffix := func(service string) string { return "-" + serviceLabel.Replace(strings.ToLower(service)) }
	for name := range strings.SplitSeq(list, ",") {
		s := Service{name, strings.TrimSuffix(instance, suffix(own)) + suffix(name)}
		if suffix(name) == suffix(own) {
			s.Instance = instance
		} else if !stmt.IsLabel(s.Instance) {
			s.Instance = ""
		}
		if out = append(out, s); len(out) == maxServices {
			break
		}
	}
	return out
}

// withServices adds a copy of a spec under the name of each further service in its VM. An instance
// of that name wins.
func withServices(specs []*appspec.Spec) []*appspec.Spec {
	all := slices.Clone(specs)
	for _, spec := range specs {
		for _, s := range Services(spec.Name, spec.Env) {
			if s.Instance != "" && !slices.ContainsFunc(specs, func(o *appspec.Spec) bool { return o.Name == s.Instance }) {
				further := *spec
				further.Name = s.Instance
				all = append(all, &further)
			}
		}
	}
	return all
}
