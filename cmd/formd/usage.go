package main

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/boottime"
	"github.com/formthefog/formation/internal/node/usage/ledger"
	"github.com/formthefog/formation/internal/protocol/api"
)

func (d *formd) openUsage() error {
	boot, err := boottime.ID()
	d.usage = ledger.New(ledger.Config{
		Path: d.dataPath("usage.db"), Key: d.id.Key, Network: d.id.networkID(), Host: d.vms,
		Describe: func(instance string) (string, stmt.Key) {
			spec, _ := d.state.View().Instance(instance)
			return spec.Name, spec.Owner
		},
		Now: d.now, Uptime: boottime.Now, Boot: boot, Logger: d.log.With("part", "usage"),
	})
	return err
}

// metricsHandlers returns the metrics for the API, and those for the operator. Only the latter tell what
// owners use, so the API serves them only on the unix socket.
func (d *formd) metricsHandlers() (forAPI, forOperator http.Handler) {
	replicas := prometheus.NewRegistry()
	replicas.MustRegister(d.usage)
	forAll := promhttp.HandlerFor(d.metrics, promhttp.HandlerOpts{})
	forOperator = promhttp.HandlerFor(prometheus.Gatherers{d.metrics, replicas}, promhttp.HandlerOpts{})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if api.CallerOf(r.Context()).Local {
			forOperator.ServeHTTP(w, r)
		} else {
			forAll.ServeHTTP(w, r)
		}
	}), forOperator
}
