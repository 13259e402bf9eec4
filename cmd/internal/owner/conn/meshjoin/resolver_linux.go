package meshjoin

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/formthefog/formation/wg/splitdns"
)

// recheckInterval is the time between two tests of the resolver, which other programs reconfigure.
const recheckInterval = time.Minute

var errOtherNamespace = errors.New("the interface is in another network namespace than this machine's resolver")

// resolver makes one interface's names resolve on this machine.
type resolver struct {
	service *splitdns.Resolver
	want    splitdns.Want
	probe   Name
	log     *slog.Logger

	by      string // "": the names do not resolve
	problem string
	checked time.Time
}

// sync publishes the names, which hosts has as lines of /etc/hosts.
// A resolver service cannot tell two servers of one zone apart, so an
// interface that shares its zone with an earlier one uses /etc/hosts. So does one that must withhold a contested name.
func (r *resolver) sync(ctx context.Context, hosts []string, sharesZone bool) {
	if r.by == hostsFile {
		if err := markedFile(hostsFile).Set(r.want.Interface, hosts); err != nil {
			r.by, r.problem = "", err.Error()
		}
	}
	mustMove := sharesZone && r.by != "" && r.by != hostsFile
	if !mustMove && time.Since(r.checked) < recheckInterval {
		return
	}
	r.checked = time.Now()
	if !mustMove && r.by != "" && r.probe.verify(ctx) == nil {
		return
	}
	by, err := r.configure(ctx, hosts, sharesZone)
	if err == nil {
		r.by, r.problem = by, ""
		r.log.Info("mesh names are resolved", "by", by)
		return
	}
	r.by, r.problem = "", strings.ReplaceAll(err.Error(), "\n", "; ")
	if ctx.Err() == nil {
		r.log.Warn("mesh names do not resolve on this machine", "err", r.problem)
	}
}

// configure keeps the first method with which a lookup succeeds.
func (r *resolver) configure(ctx context.Context, hosts []string, sharesZone bool) (by string, err error) {
	if !splitdns.SameNetworkAsInit() {
		return "", errOtherNamespace
	}
	if err := r.undo(ctx); err != nil {
		r.log.Warn("cannot undo the earlier settings of the resolver", "err", err)
	}
	if !sharesZone {
		if by, err = r.service.Set(ctx, r.want); err == nil {
			if err = r.probe.verify(ctx); err == nil {
				return by, nil
			}
			err = errors.Join(err, r.service.Undo(ctx))
		}
		r.log.Info("no resolver service takes the mesh names; using "+hostsFile, "why", err)
	}
	if err := markedFile(hostsFile).Set(r.want.Interface, hosts); err != nil {
		return "", err
	}
	if r.probe.verify(ctx) != nil {
		return "", errors.Join(errors.New("this machine's resolver ignores "+hostsFile), r.undo(ctx))
	}
	return hostsFile, nil
}

func (r *resolver) undo(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	err := r.service.Undo(ctx)
	if err != nil {
		err = r.service.Undo(ctx) // the interface may have vanished in the middle of the first attempt
	}
	if !splitdns.SameNetworkAsInit() {
		return err
	}
	return errors.Join(err, markedFile(hostsFile).Set(r.want.Interface, nil))
}
