//go:build linux && site

package site

import (
	"bytes"
	"cmp"
	"context"
	"encoding/csv"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
)

// haproxyBase is what each HAProxy has, apart from the lines in the manual.
const haproxyBase = `
global
  nbthread 1
  maxconn 200

defaults
  mode http
  timeout connect 5s
  timeout client 30s
  timeout server 30s

frontend web
  bind :80
  default_backend web

frontend status
  bind :8404
  stats enable
  stats uri /
  stats show-legends

`

// haproxy runs in a container, and asks the agent of its machine for SRV records across the bridge.
type haproxy struct {
	ip     string
	client *http.Client
}

func (s *site) startHAProxy() {
	container := s.addContainer("haproxy")
	fromManual := s.example("guides/programs.md", "HAProxy", "text")
	s.write(container, "haproxy.cfg", haproxyBase+s.adapt(fromManual, "127.0.0.1", bridgeIP))
	s.startDaemon(container, "haproxy", "-db", "-f", "haproxy.cfg")

	h := haproxy{ip: container.ip, client: s.workstation.httpClient(nil)}
	s.watchInstances(haproxyInstances, haproxyStatus, nil, h.filledSlots)
	s.addInstanceJudge(reachedInstances, h.reachedInstances)
	s.addProbe(webRequests, nil, func(ctx context.Context) error {
		_, err := h.request(ctx)
		return err
	})
}

// request returns the address of the instance that has answered.
func (h haproxy) request(ctx context.Context) (string, error) {
	body, err := get(ctx, h.client, "http://"+h.ip+"/")
	return string(body), err
}

// reachedInstances sends enough requests for two rounds through all instances, because the probe takes some turns of the first.
func (h haproxy) reachedInstances(ctx context.Context) ([]string, error) {
	const instances = 2 * instancesPerClient
	addresses, errs := make([]string, 2*instances), make([]error, 2*instances)
	var requests sync.WaitGroup
	for i := range addresses {
		requests.Go(func() { addresses[i], errs[i] = h.request(ctx) })
	}
	requests.Wait()
	return addresses, cmp.Or(errs...)
}

// filledSlots returns the addresses that HAProxy has taken from DNS. It includes those that fail HAProxy's own check, which would
// otherwise hide a dead instance in the answers.
func (h haproxy) filledSlots(ctx context.Context) (addresses []string, err error) {
	body, err := get(ctx, h.client, "http://"+h.ip+":8404/;csv")
	if err != nil {
		return nil, err
	}
	rows, err := csv.NewReader(bytes.NewReader(body)).ReadAll()
	if err != nil || len(rows) == 0 {
		return nil, errors.Join(errors.New("cannot read the statistics"), err)
	}
	status, addr := slices.Index(rows[0], "status"), slices.Index(rows[0], "addr")
	for _, row := range rows[1:] {
		if row[addr] != "" && !strings.HasPrefix(row[status], "MAINT") {
			addresses = append(addresses, row[addr])
		}
	}
	return addresses, nil
}
