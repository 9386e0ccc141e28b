package data

import (
	"errors"
	"net/http"
	"net/netip"
	"strconv"
	"strings"

	"lictor/agent/httpapi/handler"
	"lictor/internal/apijson"
	"lictor/internal/text/uuidtext"
	"lictor/rpc/wire"
)

const (
	queryExecute = "/execute"
	queryExplain = "/explain"
)

// errQueryNotFound is the error for a query that does not exist.
var errQueryNotFound = handler.Errorf(http.StatusNotFound, string(wire.ErrQueryNotFound))

// Queries serves /v1/query.
func (a *API) Queries(w http.ResponseWriter, r *handler.Request) error {
	if r.Method == http.MethodGet {
		return a.Servers.Answer(w, r, handler.DiscoveryRead, wire.MethodPreparedQueryList, &wire.DCSpecificRequest{Datacenter: r.DC()})
	}
	id, err := a.queryApply(w, r, wire.QueryCreate, "")
	if err != nil {
		return err
	}
	return r.WriteJSON(w, struct{ ID string }{id})
}

// Query handles one query. A suffix of the path says what to do with it. The name itself
// may have slashes.
func (a *API) Query(w http.ResponseWriter, r *handler.Request) error {
	name := r.Name()
	if rest, ok := strings.CutSuffix(name, queryExecute); ok {
		return a.queryRun(w, r, rest, a.queryExecute)
	}
	if rest, ok := strings.CutSuffix(name, queryExplain); ok {
		return a.queryRun(w, r, rest, a.queryExplain)
	}
	switch r.Method {
	case http.MethodPut:
		_, err := a.queryApply(w, r, wire.QueryUpdate, name)
		return handler.WriteEmpty(w, err)
	case http.MethodDelete:
		_, err := a.queryApply(w, r, wire.QueryDelete, name)
		return handler.WriteEmpty(w, err)
	}
	req := &wire.PreparedQuerySpecificRequest{Datacenter: r.DC(), QueryID: name}
	reply, err := a.Servers.Read[wire.IndexedPreparedQueries](w, r, handler.DiscoveryRead, wire.MethodPreparedQueryGet, req)
	if err != nil && !errors.Is(err, wire.ErrQueryNotFound) {
		return err
	}
	if err != nil || len(reply.Queries) == 0 {
		if !uuidtext.Valid(name) {
			return handler.Errorf(http.StatusNotFound, "%s: %.200q is not an ID; to run a query by its name, add /execute",
				wire.ErrQueryNotFound, name)
		}
		return errQueryNotFound
	}
	return r.EncodeAndWrite(w, apijson.List(reply.Queries, apijson.AppendJSON))
}

func (a *API) queryApply(w http.ResponseWriter, r *handler.Request, op, id string) (string, error) {
	req := &wire.PreparedQueryRequest{Datacenter: r.DC(), Op: op, WriteRequest: r.WithToken()}
	if op != wire.QueryDelete {
		if err := r.DecodeBody(w, &req.Query); err != nil {
			return "", err
		}
		req.Query.RaftIndex = wire.RaftIndex{}
	}
	if op != wire.QueryCreate {
		req.Query.ID = id
	}
	var reply string
	err := a.Servers.Call(r, wire.MethodPreparedQueryApply, req, &reply)
	return reply, err
}

// queryRun reads the parameters that execute and explain share, and calls run.
func (a *API) queryRun(w http.ResponseWriter, r *handler.Request, name string,
	run func(http.ResponseWriter, *handler.Request, *wire.PreparedQueryExecuteRequest) error) error {
	if r.Method != http.MethodGet {
		w.Header()["Allow"] = []string{"OPTIONS,GET"}
		return handler.MethodNotAllowed(r.Method)
	}
	if name == "" {
		return handler.Errorf(http.StatusBadRequest, "Missing prepared query ID")
	}
	req := &wire.PreparedQueryExecuteRequest{Datacenter: r.DC(), QueryIDOrName: name, Source: r.Near()}
	req.Agent = wire.QuerySource{Datacenter: a.Servers.Datacenter, Node: a.Node}
	req.Source.Ip = clientAddr(r.Request)
	req.Connect = r.Params.Flag("connect")
	if v := r.Params.Get("limit"); v != "" {
		n, err := strconv.ParseInt(v[:min(len(v), 100)], 10, 32)
		if err != nil {
			return handler.Errorf(http.StatusInternalServerError, "Bad limit: %s", err)
		}
		req.Limit = max(int(n), 0) // zero and less mean no limit
	}
	return run(w, r, req)
}

// clientAddr returns the address of the client. Behind proxies, it is the first one in
// X-Forwarded-For. Anybody can set that header, but only the order of results depends on
// it.
func clientAddr(r *http.Request) string {
	first, _, _ := strings.Cut(r.Header.Get("X-Forwarded-For"), ",")
	if addr, err := netip.ParseAddr(strings.TrimSpace(first)); err == nil {
		return addr.String()
	}
	if addr := handler.RemoteAddr(r); addr.IsValid() {
		return addr.String()
	}
	return ""
}

// queryError returns errQueryNotFound if err means that the query does not exist, and err
// otherwise.
func queryError(err error) error {
	if errors.Is(err, wire.ErrQueryNotFound) {
		return errQueryNotFound
	}
	return err
}

func (a *API) queryExplain(w http.ResponseWriter, r *handler.Request, req *wire.PreparedQueryExecuteRequest) error {
	reply, err := a.Servers.Read[wire.PreparedQueryExplainResponse](w, r, handler.DiscoveryRead, wire.MethodPreparedQueryExplain, req)
	if err != nil {
		return queryError(err)
	}
	return r.WriteJSON(w, reply)
}

func (a *API) queryExecute(w http.ResponseWriter, r *handler.Request, req *wire.PreparedQueryExecuteRequest) error {
	if err := a.Servers.ParseOptions(r, handler.CacheableRead, req.Options()); err != nil {
		return err
	}
	req.MinQueryIndex = 0 // this request never waits for a change
	var edit func(apijson.Reply)
	if a.TranslateWAN { // only the reply says which datacenter has answered
		edit = func(reply apijson.Reply) {
			if a.translates(reply.(*wire.PreparedQueryExecuteResponse).Datacenter) {
				useWANAddresses(reply)
			}
		}
	}
	read := a.Servers.NewRead(wire.MethodPreparedQueryExecute, req, edit)
	read.Volatile = true
	return queryError(a.Servers.Serve(w, r, handler.CacheableRead, read))
}
