package local

import (
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"lictor/agent/httpapi/handler"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/version"
)

// Self serves GET /v1/agent/self.
func (a *API) Self(w http.ResponseWriter, r *handler.Request) error {
	self := a.Agent.Self()
	return r.WriteJSON(w, struct {
		Config      SelfConfig
		DebugConfig json.RawMessage
		Coord       *coordinate.Coordinate
		Member      api.AgentMember
		Stats       map[string]map[string]string
		Meta        map[string]string
	}{self.Config, self.DebugConfig, self.Coord, memberOf(a.Agent.LocalMember()), a.Agent.Stats(), self.Meta})
}

// Version serves GET /v1/agent/version.
func (a *API) Version(w http.ResponseWriter, r *handler.Request) error {
	fips := ""
	if crypto := version.Crypto(); crypto.InFIPSMode() {
		fips = crypto.String()
	}
	return r.WriteJSON(w, map[string]string{
		"SHA": version.Get().Revision, "BuildDate": version.Get().BuildDate, "HumanVersion": version.Level, "FIPS": fips,
		"Lictor": version.String(),
	})
}

// Join serves PUT /v1/agent/join/ADDRESS.
func (a *API) Join(w http.ResponseWriter, r *handler.Request) error {
	_, err := a.Agent.Join(r.Context(), []string{r.Name()}, gossip.LANOrWAN(r.Params.Flag("wan")))
	return handler.WriteEmpty(w, err)
}

// Leave serves PUT /v1/agent/leave.
func (a *API) Leave(w http.ResponseWriter, r *handler.Request) error {
	return handler.WriteEmpty(w, a.Agent.Leave(r.Context()))
}

// ForceLeave serves PUT /v1/agent/force-leave/NODE.
func (a *API) ForceLeave(w http.ResponseWriter, r *handler.Request) error {
	err := a.Agent.ForceLeave(r.Context(), r.Token(), r.Name(), r.Params.Flag("prune"), gossip.LANOrWAN(r.Params.Flag("wan")))
	if wire.RefusedByACLs(err) {
		return handler.RPCError(err)
	}
	return handler.WriteEmpty(w, err)
}

// Reload serves PUT /v1/agent/reload.
func (a *API) Reload(w http.ResponseWriter, r *handler.Request) error {
	report, err := a.Agent.Reload(r.Context(), wire.ReloadRequest{AllowLowerSecurity: r.Params.Flag("allow-lower-security")})
	if err != nil {
		return err
	}
	return r.WriteJSON(w, report)
}

// Monitor serves GET /v1/agent/monitor.
func (a *API) Monitor(w http.ResponseWriter, r *handler.Request) error {
	stream, err := a.Agent.Monitor(cmp.Or(r.Params.Get("loglevel"), "INFO"), r.Params.Flag("logjson"))
	if err != nil {
		return handler.Errorf(http.StatusBadRequest, "%s", err)
	}
	defer stream.Close()
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(http.StatusOK)
	copyLog(r.Context(), w, stream)
	return nil
}

// copyLog sends the lines of a stream until the stream or ctx ends. It flushes only when no more lines are queued.
func copyLog(ctx context.Context, w http.ResponseWriter, stream *logs.Stream) {
	rc := http.NewResponseController(w)
	for len(stream.C) > 0 || rc.Flush() == nil {
		select {
		case <-ctx.Done():
			return
		case line, ok := <-stream.C:
			if !ok {
				return
			}
			if gap := stream.Gap(); gap != "" { // a note about lines that were dropped
				line += "\n" + gap
			}
			if _, err := io.WriteString(w, line+"\n"); err != nil {
				return
			}
		}
	}
}

// Metrics serves GET /v1/agent/metrics.
func (a *API) Metrics(w http.ResponseWriter, r *handler.Request) error {
	// Prometheus asks with this header, so its configuration need not have the parameter.
	if r.Params.Get("format") == "prometheus" || strings.Contains(r.Header.Get("Accept"), "application/openmetrics-text") {
		if a.Prometheus == nil {
			return handler.Errorf(http.StatusUnsupportedMediaType, "Prometheus is not enabled since its retention time is not positive")
		}
		errorLog := a.Log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Warn})
		options := promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError, ErrorLog: errorLog}
		promhttp.HandlerFor(a.Prometheus, options).ServeHTTP(w, r.Request)
		return nil
	}
	return r.WriteEncoded(w, http.StatusOK, appendSummary(nil, a.Summaries.Summary()))
}

// MetricsStream serves GET /v1/agent/metrics/stream.
func (a *API) MetricsStream(w http.ResponseWriter, r *handler.Request) error {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusOK)
	for http.NewResponseController(w).Flush() == nil { // first the header, because the metrics may take a while
		summary, ok := a.Summaries.NextSummary(r.Context())
		if !ok {
			break
		}
		w.Write(append(appendSummary(nil, summary), '\n')) // Flush reports an error
	}
	return nil
}

// memberOf returns a gossip member in the format of the API.
func memberOf(m serf.Member) api.AgentMember {
	return api.AgentMember{
		Name: m.Name, Addr: m.Addr.String(), Port: m.Port, Tags: m.Tags, Status: int(m.Status),
		ProtocolMin: m.ProtocolMin, ProtocolMax: m.ProtocolMax, ProtocolCur: m.ProtocolCur,
		DelegateMin: m.DelegateMin, DelegateMax: m.DelegateMax, DelegateCur: m.DelegateCur,
	}
}
