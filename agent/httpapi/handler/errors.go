package handler

import (
	"errors"
	"fmt"
	"net/http"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file turns errors into HTTP statuses. An error without a status is answered with 500.

// statusError is an error with the HTTP status of its answer.
type statusError struct {
	code int
	text string
}

func (e statusError) Error() string { return e.text }

// Is reports whether the text of e contains target, if target is a wire.Error. Errors of the servers cross the wire as text.
func (e statusError) Is(target error) bool { return wire.Error(e.text).Is(target) }

// Errorf returns an error that is answered with the HTTP status code. If a limit has caused one of args, the result says so too.
func Errorf(code int, format string, args ...any) error {
	return limit.Among(args).Mark(statusError{code, fmt.Sprintf(format, args...)})
}

// StatusOf returns the status of the answer for an error.
func StatusOf(err error) int {
	if status, ok := errors.AsType[statusError](err); ok {
		return status.code
	}
	return http.StatusInternalServerError
}

// WriteError answers with an error as plain text.
func WriteError(w http.ResponseWriter, err error) { WriteText(w, StatusOf(err), err.Error()) }

// RPCError adds an HTTP status to an error of an RPC call. The status is 500 unless the
// client can do something about the error.
func RPCError(err error) error {
	if _, hasStatus := errors.AsType[statusError](err); err == nil || hasStatus {
		return err
	}
	for _, row := range [...]struct {
		kind wire.Error
		code int
	}{
		{wire.ErrRateLimited, http.StatusTooManyRequests},
		{wire.ErrBusy, http.StatusTooManyRequests},
		{wire.ErrLeaderBusy, http.StatusServiceUnavailable},
		{wire.ErrPermissionDenied, http.StatusForbidden},
		{wire.ErrACLNotFound, http.StatusForbidden},
		{wire.ErrACLDisabled, http.StatusUnauthorized},
		{wire.ErrQueryNotFound, http.StatusNotFound},
		{wire.ErrNoIntention, http.StatusNotFound},
		{wire.ErrNoCAConfiguration, http.StatusNotFound},
		{wire.ErrNoArea, http.StatusNotFound},
		{wire.ErrBadArea, http.StatusBadRequest},
		{wire.ErrNoPeering, http.StatusBadRequest},
		{wire.ErrNoRoom, http.StatusInsufficientStorage},
		{wire.ErrOverLimit, http.StatusBadRequest},
		{wire.ErrResponseTooLarge, http.StatusRequestEntityTooLarge},
		{wire.ErrTooLarge, http.StatusRequestEntityTooLarge},
	} {
		if errors.Is(err, row.kind) {
			return Errorf(row.code, "%s", err)
		}
	}
	return err
}

// MethodNotAllowed returns the error for a method that a route does not have. The text may quote the method, because net/http has checked its
// characters.
func MethodNotAllowed(method string) error {
	return Errorf(http.StatusMethodNotAllowed, "method %.32s not allowed", LoggedWord(method))
}

// maxLoggedWord is how much of a word LoggedWord searches for secrets, and returns.
const maxLoggedWord = 256

// LoggedWord returns a word of the client's choice for a log or an error, without the parts that have the form of a secret.
func LoggedWord(word string) string { return redact.Text(word[:min(len(word), maxLoggedWord)]) }
