package build

import (
	"crypto/ed25519"
	"testing"

	"github.com/formthefog/formation/internal/testing/runtest"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// Two Formfiles that together use the whole language.
var wholeLanguage = []string{`NAME web
DESCRIPTION text
FROM other:1
VCPU 2
MEM 1G
DISK 9G
GPU H100:1
USER username:alice passwd:$6$saltsalt$abcdefgh sudo:true ssh_authorized_keys:"ssh-ed25519 A" lock_passwd:true ssh_pwauth:true chpasswd_expire:true groups:adm
ENV --scope=user:alice A=b
LABEL version=1.2
WORKDIR /srv
COPY --chown=alice --chmod=755 a b /srv/
INSTALL curl
RUN true
EXPOSE 443 public sticky
DOMAIN shop.test
HEALTHCHECK --host=shop --start-period=1m HTTP 443/up
RESTART never
SCHEDULE --zone=Europe/Berlin --timeout=1h "30 2 * * *" ./report
STOPSIGNAL SIGINT
EPHEMERAL /srv/cache
REPLICAS 3
EGRESS pypi.org
ISOLATED
LIFETIME 90m
SLEEP 10m
REPLICATE strict copies=4
PARTITION stop-minority
VOLUME /srv/data 2G
USER alice:adm
RUN true
ENTRYPOINT ["/srv/a"]
`, `NAME web
FROM scratch
NOCOPY
STOPTIMEOUT 5m
CONFIDENTIAL locked
RUN echo \x
ENV X=\x
INIT agent
HEALTHCHECK CMD true
`}

// A new field of either type must be copied, or listed here with the reason why not.
func TestFormfileArrivesInThePack(t *testing.T) {
	var files []formfile.File
	var packs []rootnode.RunConfig
	convert := func(f formfile.File) rootnode.RunConfig {
		b := &builder{File: &f, Key: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), users: assignUIDs(f.Users, accounts{})}
		c, err := b.runConfig(&Built{Init: b.File.Init, UIDs: b.listUIDs()})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	for _, text := range wholeLanguage {
		f, err := formfile.Parse("Formfile", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		files, packs = append(files, *f), append(packs, convert(*f))
	}
	const composeOnly, commitOnly = "only a compose file sets it", "only a commit sets it"
	runtest.CheckCarried(t, runtest.Exceptions{
		"Source":         "it is for messages",
		"Name":           "the pack's root has it, beside its run configuration",
		"Description":    "the pack's root has it, beside its run configuration",
		"From":           "the pack's root links the base",
		"FromPos":        "it is for messages",
		"Project":        composeOnly,
		"Aliases":        composeOnly,
		"OwnHostname":    commitOnly,
		"PrivateFiles":   commitOnly,
		"Hosts":          composeOnly,
		"Sysctls":        composeOnly,
		"Mounts":         composeOnly,
		"Data":           composeOnly,
		"DomainName":     composeOnly,
		"RunOnce":        composeOnly,
		"Ulimits":        composeOnly,
		"Umask":          composeOnly,
		"Groups":         composeOnly,
		"Input":          composeOnly,
		"StopHooks":      composeOnly,
		"InitWritten":    "without it the builder may choose another INIT, see checkInit",
		"Steps":          "the builder executes them",
		"NoCopy":         "it only keeps the builder from copying",
		"Domains":        "they go into the spec, so that a change restarts no VM",
		"Warnings":       "they are for the author",
		"Users.Pos":      "it is for messages",
		"Users.Password": "its hash arrives, which takes long to make; see TestHashPassword",
		"Env.Pos":        "it is for messages",
		"UserPos":        "it is for messages",
	}, func(f formfile.File) any { return convert(f) }, files...)
	runtest.CheckComplete(t, runtest.Exceptions{"Labels.Scope": "a label has none", "Project": composeOnly, "Aliases": composeOnly, "Hosts": composeOnly, "OwnHostname": commitOnly, "PrivateFiles": commitOnly, "Sysctls": composeOnly, "Mounts": composeOnly,
		"Data": composeOnly, "Services": composeOnly, "Expose.ServedAs": composeOnly, "BorrowedBytes": composeOnly,
		"DomainName": composeOnly, "RunOnce": composeOnly, "Ulimits": composeOnly, "Umask": composeOnly, "Groups": composeOnly, "Input": composeOnly, "StopHooks": composeOnly}, packs...)
}
