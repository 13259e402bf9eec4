package main

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// Each fake VM prints one line.
func TestLogsGoOnAcrossReleasesAndMoves(t *testing.T) {
	r := newDataRig(t)
	all := verbs.Ref{Slot: -1}
	ship := func(version string) {
		pack := r.packWith("", version)
		shipped, err := ship.Run(r.ctx, r.c, ship.Request{Pack: pack, Name: "site", Replicas: 1})
		r.must(err)
		r.must(await.Ready(r.ctx, r.c, shipped.ID, await.Release{Pack: pack.String()}))
	}
	read := func(o logs.Request) (lines []api.LogLine) {
		r.must(logs.Read(r.ctx, r.c, r.instance("site"), all, o, func(l api.LogLine, _ bool) error { lines = append(lines, l); return nil }))
		return lines
	}
	ship("1")
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	site, followed, ended := r.instance("site"), make(chan api.LogLine, 100), make(chan error, 1)
	go func() {
		defer close(followed)
		ended <- logs.Read(ctx, r.c, site, all, logs.Request{Follow: true}, func(l api.LogLine, _ bool) error { followed <- l; return nil })
	}()
	want := []api.LogLine{<-followed}
	ship("2")
	want = append(want, <-followed)
	first := r.instance("site").Replicas[0].Node
	r.must(r.procOf(first).local.Drain(r.ctx, true))
	testwait.Until(t, 5*time.Minute, "the replica has moved", func() bool {
		replicas := r.instance("site").Replicas
		return len(replicas) == 1 && replicas[0].Node != first && replicas[0].Ready
	})
	want = append(want, <-followed)
	if !want[0].Time.Before(want[1].Time) || !want[1].Time.Before(want[2].Time) {
		t.Fatalf("followed %v", want)
	}
	testwait.Until(t, time.Minute, "the log has the lines of both nodes", func() bool { return slices.Equal(read(logs.Request{}), want) })
	for _, o := range []logs.Request{{Tail: 2}, {Since: want[1].Time}} {
		if got := read(o); !slices.Equal(got, want[1:]) {
			t.Errorf("%+v: %v, want %v", o, got, want[1:])
		}
	}
	r.remove("site")
	if l, more := <-followed; more || ctx.Err() != nil {
		t.Errorf("after the deletion: %v, %v", l, ctx.Err())
	}
	r.must(<-ended)
}
