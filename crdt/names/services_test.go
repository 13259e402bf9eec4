package names

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestNamesOfServices(t *testing.T) {
	env := map[string]string{ServicesVariable: FormatServices("my-web", []string{"Cron_job", "my_web"})}
	for instance, want := range map[string]string{
		"shop-my-web": "[{Cron_job shop-cron-job} {my_web shop-my-web}]",
		"clone":       "[{Cron_job clone-cron-job} {my_web clone}]",
	} {
		if got := fmt.Sprint(Services(instance, env)); got != want {
			t.Errorf("%s: got %s, want %s", instance, got, want)
		}
	}
	shared := &appspec.Spec{Name: "shop-my-web", Env: env}
	if all := withServices([]*appspec.Spec{shared}); len(all) != 2 || all[1].Name != "shop-cron-job" {
		t.Errorf("the further service has no name: %v", all)
	}
	if all := withServices([]*appspec.Spec{shared, {Name: "shop-cron-job"}}); len(all) != 2 {
		t.Errorf("a service took the name of an instance: %v", all)
	}
}

func FuzzServices(f *testing.F) {
	f.Add("shop-web", "web:web,worker")
	f.Add("a", ":,,..,\x00")
	f.Fuzz(func(t *testing.T, instance, value string) {
		all := Services(instance, map[string]string{ServicesVariable: value})
		for _, s := range all {
			if len(all) > maxServices || s.Instance != "" && s.Instance != instance && !stmt.IsLabel(s.Instance) {
				t.Fatalf("%d services, with the name %q", len(all), s.Instance)
			}
		}
	})
}
