package main

import (
	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/store"
)

// packJSON is a pack as --json shows it: the stored form, with the author as a peer ID, durations
// in seconds, and lists that are never null. Its fields hide embedded fields with the same key.
type packJSON struct {
	CID string `json:"cid"`
	*store.Root
	Layers []store.Entry `json:"layers"`
	Run    runJSON       `json:"run"`
	Author string        `json:"author"`
}

type runJSON struct {
	store.RunConfig
	Users      []userJSON     `json:"users"`
	Env        []store.EnvVar `json:"env"`
	Entrypoint []string       `json:"entrypoint"`
	Expose     []store.Port   `json:"expose"`
	Health     *healthJSON    `json:"health,omitempty"`
	GPU        []store.GPU    `json:"gpu"`
	Labels     []store.EnvVar `json:"labels"`
}

type userJSON struct {
	store.User
	SSHAuthorizedKeys []string `json:"ssh_authorized_keys"`
	Groups            []string `json:"groups"`
}

type healthJSON struct {
	Kind     string   `json:"kind"`
	Command  []string `json:"command"`
	Port     int      `json:"port,omitempty"`
	Path     string   `json:"path,omitempty"`
	Host     string   `json:"host,omitempty"`
	Interval float64  `json:"interval_seconds"`
	Timeout  float64  `json:"timeout_seconds"`
	Retries  int      `json:"retries"`
}

type baseJSON struct {
	CID string `json:"cid"`
	*store.Base
	Packages []string `json:"packages"`
	Author   string   `json:"author"`
}

// newPackJSON converts a pack, and redacts its password hashes.
func newPackJSON(id cid.Cid, pack *store.Root) packJSON {
	p := redactPack(pack)
	r := p.Run
	w := packJSON{
		CID: id.String(), Root: p, Layers: orEmpty(p.Layers), Author: authorOf(p.Author),
		Run: runJSON{
			RunConfig: r, Users: []userJSON{}, Env: orEmpty(r.Env), Entrypoint: orEmpty(r.Entrypoint), Expose: orEmpty(r.Expose),
			GPU: orEmpty(r.GPU), Labels: orEmpty(r.Labels),
		},
	}
	for _, u := range r.Users {
		w.Run.Users = append(w.Run.Users, userJSON{u, orEmpty(u.SSHAuthorizedKeys), orEmpty(u.Groups)})
	}
	if h := r.Health; h != nil {
		w.Run.Health = &healthJSON{
			Kind: h.Kind, Command: orEmpty(h.Command), Port: h.Port, Path: h.Path, Host: h.Host,
			Interval: float64(h.Interval) / 1000, Timeout: float64(h.Timeout) / 1000, Retries: h.Retries,
		}
	}
	return w
}

// orEmpty turns nil into an empty slice, which JSON encodes as [] instead of null.
func orEmpty[T any](s []T) []T {
	if s == nil {
		return []T{}
	}
	return s
}
