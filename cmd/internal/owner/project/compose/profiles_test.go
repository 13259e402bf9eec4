package compose

import "testing"

func TestAToolRunsOnlyWhenItIsAskedFor(t *testing.T) {
	const site, backup, restore = "web: {volumes: [aa:/x]}", "backup: {volumes: [aa:/x], profiles: [tools]}", "restore: {volumes: [aa:/x], profiles: [tools]}"
	for want, edit := range map[string]func(*Options){
		"web[backup restore web]": func(o *Options) { o.Profiles = []string{"tools"} },
		"web[backup web]":         func(o *Options) { o.Services = []string{"backup"} },
		"web":                     func(o *Options) { o.Profiles, o.Services = []string{"tools"}, []string{"web"} },
	} {
		expectEqual(t, "instances", describeInstances(loadProject(t, sharingFile(site, backup, restore), nil, edit)), want)
	}

	// A pack without an order cannot tell whether the tool has ended.
	packs := releaseAll(t, sharingFile(site, "restore: {volumes: [aa:/x]}", "worker: {volumes: [aa:/x], restart: always}"), nil, "")
	p, err := loadProject(t, sharingFile(site, restore, "worker: {volumes: [aa:/x], restart: always, profiles: [more]}"), nil).Inherit(t.Context(), Deployed{Packs: packs})
	check(t, err)
	expectEqual(t, "instances", describeInstances(p), "restore[web worker]")
}
