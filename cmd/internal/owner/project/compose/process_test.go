package compose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
)

func TestKeysAreAppliedWhole(t *testing.T) {
	const forge = "ports: ['3000:3000', '2222:22']\n    "
	for keys, want := range map[string]string{
		forge + "x-formation: {public: [3000, 22]}":             "expose:[{port:3000,proto:tcp,public:true},{port:22,proto:tcp,public:true,served_as:2222}]",
		forge + "x-formation: {public: [2222, 3000]}":           "expose:[{port:3000,proto:tcp,public:true},{port:22,proto:tcp,public:true,served_as:2222}]",
		"ports: ['5433:5432']\n    x-formation: {public: true}": "expose:[{port:5432,proto:tcp,public:true,served_as:5433}]",

		"hostname: rabbit\n    domainname: a.test":                      "own_hostname:rabbit,domain_name:a.test",
		"tmpfs: /run:uid=1000,gid=1000,exec":                            "mounts:[{kind:tmpfs,path:/run,uid:1000,gid:1000}]",
		"tmpfs: /var/run":                                               "mounts:[{kind:tmpfs,path:/var/run}]",
		"tmpfs: /t:ro,noexec,suid,dev,nodev,noatime":                    "{kind:tmpfs,path:/t,read_only:true,mode:1023,flags:noexec suid}",
		"tmpfs: /t:size=50%":                                            "bytes:536870900",
		"ulimits: {memlock: -1, core: 0}":                               "ulimits:[{name:core,soft:0,hard:0},{name:memlock,soft:-1,hard:-1}]",
		"ulimits: {nofile: {soft: 10, hard: -1}}":                       "ulimits:[{name:nofile,soft:10,hard:1048576}]",
		"umask: 0o027":                                                  "umask:0027",
		"volumes: [{type: volume, target: /d, volume: {nocopy: true}}]": "no_copy:[/d]",
		"umask: 0":                 "umask:0000",
		"group_add: [adm, 44]":     "groups:[adm,44]",
		"stdin_open: true":         "input:open",
		"tty: true":                "input:terminal",
		"storage_opt: {size: 20G}": "disk_bytes:21474836480",
		"pre_stop: [{command: save all, user: root}]":    "stop_hooks:[{command:[save,all],user:root}]",
		"pre_stop: [{command: save --password hunter2}]": "stop_hooks:[{command:[save,${FORM_ARGUMENT_0},${FORM_ARGUMENT_1}]}]",
	} {
		t.Run(keys, func(t *testing.T) {
			expectFindings(t, loadProject(t, web+keys, nil).Findings)
			if got := asJSON(t, releaseOf(t, keys, nil).Run); !strings.Contains(got, want) {
				t.Errorf("got %s\nwant %s", got, want)
			}
		})
	}
}

func TestKeysThatCannotBeAppliedAreRefused(t *testing.T) {
	for keys, want := range map[string]string{
		"hostname: " + strings.Repeat("a", 65):         "4: error: services.web.hostname…not a host name",
		"domainname: a b":                              "4: error: …not a domain name",
		"tmpfs: /run:ro":                               "4: error: …writes to /run",
		"tmpfs: /t:size=much":                          "4: error: …not a size",
		"tmpfs: /t:quota":                              "4: error: …not supported",
		"ulimits: {files: 1}":                          "4: error: services.web.ulimits.files…nofile",
		"ulimits: {nproc: {soft: -1, hard: 5}}":        "4: error: …from 0 to its hard limit",
		"dns: [1.1.1.1, 10.0.0.2]":                     "4: error: services.web.dns…10.0.0.2",
		"dns: 100.100.100.100":                         "4: error: services.web.dns…extra_hosts",
		"dns_search: corp.test":                        "4: error: services.web.dns_search…in full",
		"external_links: ['other_db_1:db']":            "4: error: services.web.external_links…PROJECT-SERVICE",
		"umask: 4096":                                  "4: error: …not a umask",
		"group_add: ['a:b']":                           "4: error: …of a group",
		"pre_stop: [{command: a, working_dir: b}]":     "4: error: …begin with /",
		"volumes: [vv:/d]\nvolumes: {vv: {driver: s}}": "5: error: volumes.vv.driver",
	} {
		t.Run(keys, func(t *testing.T) { expectFindings(t, loadProject(t, web+keys, nil).Findings, "compose.yaml:"+want) })
	}
	const fixed = web + "networks: {default: {ipv4_address: 172.20.0.2}}\n  x: {image: x, environment: {DB: '%s:5432'}}"
	expectFindings(t, loadProject(t, fmt.Sprintf(fixed, "172.20.0.2"), nil).Findings, "compose.yaml:4: warning", "compose.yaml:4: error: …the settings of x have 172.20.0.2")
	expectFindings(t, loadProject(t, fmt.Sprintf(fixed, "172.20.0.21"), nil).Findings, "compose.yaml:4: warning")

	twice := loadProject(t, web+"ports: ['2222:22', '2223:22']\n    x-formation: {public: [2222, 2223]}", nil)
	if _, err := twice.Services[0].NewRelease(&image.Image{}); err == nil || !strings.Contains(err.Error(), "one number only") {
		t.Errorf("a port with two public numbers: %v", err)
	}
}

func TestAServiceWithDataKeepsItsFormerHostName(t *testing.T) {
	const volume = "\n    volumes: [/data]"
	var packs map[string]*rootnode.Root
	for _, step := range []struct{ keys, want, finding string }{
		{"user: a" + volume, "", ""}, // as any pack from before the key applied
		{"hostname: rabbit" + volume, "", "compose.yaml:4: warning: …keeps the name shop-web"},
		{"hostname: rabbit" + volume, "", "compose.yaml:4: warning: …once with hostname: shop-web"},
		{"hostname: shop-web" + volume, "shop-web", ""},
		{"hostname: rabbit" + volume, "rabbit", ""},
		{"container_name: rabbit", "", ""},
		{"hostname: rabbit", "", "compose.yaml:4: warning: …keeps the name shop-web"},
		{"hostname: other", "other", ""},
	} {
		p, err := loadProject(t, web+step.keys, nil).Inherit(t.Context(), Deployed{Packs: packs})
		check(t, err)
		if step.finding == "" {
			expectFindings(t, p.Findings)
		} else {
			expectFindings(t, p.Findings, step.finding)
		}
		r, err := p.Services[0].NewRelease(&image.Image{})
		check(t, err)
		expectEqual(t, "the host name for "+step.keys, r.Run.OwnHostname, step.want)
		packs = map[string]*rootnode.Root{"shop-web": {Run: r.Run}}
	}
}

func TestASharedVMHasTimeToStopEachLevel(t *testing.T) {
	const a, b = "a: {volumes: [aa:/x]}", "b: {volumes: [aa:/x], depends_on: [a]}"
	for want, services := range map[int][]string{
		0:   {a, b},
		120: {a, b, "c: {volumes: [aa:/x], depends_on: [a], stop_grace_period: 1m}"},
		90:  {a, b, "c: {volumes: [aa:/x], depends_on: [b]}"},
		180: {a, b, "c: {volumes: [aa:/x], depends_on: [b], stop_grace_period: 1m}"},
	} {
		expectEqual(t, fmt.Sprint(services), releaseAll(t, sharingFile(services...), nil, "")["shop-a"].Run.StopTimeout, want)
	}
}
