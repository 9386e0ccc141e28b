package cluster

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"lictor/agent/httpapi/handler"
	"lictor/rpc/wire"
)

// Snapshot restores the snapshot in the body (PUT), or answers with a new snapshot (GET).
func (a *API) Snapshot(w http.ResponseWriter, r *handler.Request) error {
	req := &wire.SnapshotRequest{Datacenter: r.DC(), Token: r.Token(), From: r.From, Op: wire.SnapshotSave}
	if r.Method == http.MethodPut {
		req.Op, req.RestoreACL = wire.SnapshotRestore, r.Params.Flag("acl")
		body := &timedBody{body: r.Body, rc: http.NewResponseController(w), timeout: a.StallTimeout}
		resp, emptyStream, err := a.Agent.Snapshot(r.Context(), req, body)
		if err != nil {
			refuseUpload(w, r, r.ExplainRefusal(handler.RPCError(err)))
			return nil // refuseUpload has written the error
		}
		emptyStream.Close() // a restore returns no archive, but the stream holds the connection to the server
		if resp.Restored != nil {
			report, _ := json.Marshal(resp.Restored) // cannot fail: the report has only texts and numbers
			w.Header().Set(wire.RestoreHeader, string(report))
		}
		return handler.WriteEmpty(w, nil)
	}
	var o wire.QueryOptions
	if err := a.Servers.ParseOptions(r, handler.PlainRead, &o); err != nil {
		return err
	}
	req.AllowStale = o.AllowStale
	resp, archive, err := a.Agent.Snapshot(r.Context(), req, nil)
	if err != nil {
		handler.SetUnknownMeta(w.Header())
		return handler.RPCError(err)
	}
	defer archive.Close()
	handler.SetMeta(w.Header(), handler.PlainRead, &resp.QueryMeta)
	a.sendSnapshot(w, r, "application/x-gzip", archive)
	return nil
}

// BackupList serves GET /v1/snapshot/backups.
func (a *API) BackupList(w http.ResponseWriter, r *handler.Request) error {
	stream, err := a.askAboutBackups(r, wire.SnapshotList, "")
	if err != nil {
		return err
	}
	defer stream.Close()
	var list wire.BackupList
	if err := json.NewDecoder(stream).Decode(&list); err != nil {
		return err
	}
	return r.WriteJSON(w, list)
}

// Backup answers with a backup as it is stored, so perhaps encrypted.
func (a *API) Backup(w http.ResponseWriter, r *handler.Request) error {
	stream, err := a.askAboutBackups(r, wire.SnapshotFetch, r.Name())
	if err != nil {
		return err
	}
	defer stream.Close()
	a.sendSnapshot(w, r, "application/octet-stream", stream)
	return nil
}

func (a *API) askAboutBackups(r *handler.Request, op int, name string) (io.ReadCloser, error) {
	req := &wire.SnapshotRequest{Datacenter: r.DC(), Token: r.Token(), From: r.From, Op: op, Name: name}
	_, stream, err := a.Agent.Snapshot(r.Context(), req, nil)
	switch {
	case err == nil:
		return stream, nil
	case errors.Is(err, wire.ErrNoSuchBackup), errors.Is(err, wire.ErrNoBackups):
		return nil, handler.Errorf(http.StatusNotFound, "%s", err)
	case strings.Contains(err.Error(), "unrecognized snapshot op"): // a Consul server has answered
		return nil, handler.Errorf(http.StatusNotFound, "there are no backups, because %s", wire.ErrMayRollBack)
	}
	return nil, handler.RPCError(err)
}

func (a *API) sendSnapshot(w http.ResponseWriter, r *handler.Request, contentType string, archive io.Reader) {
	w.Header().Set("Content-Type", contentType)
	w.WriteHeader(http.StatusOK)
	if _, err := io.Copy(w, archive); err != nil {
		a.Log.Warn("a snapshot was not sent completely", "to", r.RemoteAddr, "error", err)
		_ = http.NewResponseController(w).Flush() // without a header, the caller could not tell that an agent has responded
		// Abort the answer, so that half an archive does not look complete.
		panic(http.ErrAbortHandler)
	}
}

// uploadLinger is how long to read the rest of a body after its request was refused.
const uploadLinger = 2 * time.Second

// refuseUpload answers a client that may still be sending. It reads the rest of the body
// for a while: if the connection is closed with unread bytes, the client may lose the
// answer.
func refuseUpload(w http.ResponseWriter, r *handler.Request, cause error) {
	rc := http.NewResponseController(w)
	rc.EnableFullDuplex() // to read the body after the answer; HTTP/2 always allows that
	w.Header().Set("Connection", "close")
	handler.WriteError(w, cause)
	rc.Flush()
	rc.SetReadDeadline(time.Now().Add(uploadLinger))
	io.Copy(io.Discard, r.Body)
}

// timedBody is a body without a size limit. The timeout applies to each Read, and
// not to the whole body.
type timedBody struct {
	body    io.Reader
	rc      *http.ResponseController
	timeout time.Duration
}

func (b *timedBody) Read(p []byte) (int, error) {
	b.rc.SetReadDeadline(time.Now().Add(b.timeout))
	n, err := b.body.Read(p)
	if err != nil {
		b.rc.SetReadDeadline(time.Time{})
	}
	return n, err
}
