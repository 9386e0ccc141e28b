package handler

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"unicode/utf8"

	"lictor/agent/config/decode"
	"lictor/rpc/wire/parselimit"
)

// This file decodes JSON bodies. Package decode has the rules for names and types of fields.

// DecodeBody reads a body with one JSON object, and stores it in target, which points to a struct.
func (r *Request) DecodeBody(w http.ResponseWriter, target any) error {
	m, err := r.ReadObject(w)
	if err != nil {
		return err
	}
	if err := decode.Into(m, target); err != nil {
		return DecodeFailed(err)
	}
	return nil
}

// DecodeOptional is DecodeBody for a request that may have no body.
func (r *Request) DecodeOptional(w http.ResponseWriter, target any) error {
	if r.ContentLength == 0 || r.Body == http.NoBody {
		return nil
	}
	return r.DecodeBody(w, target)
}

// DecodeValue reads a body with one JSON value, and stores it like Unmarshal. errPrefix begins the error for an invalid
// body.
func (r *Request) DecodeValue(w http.ResponseWriter, errPrefix string, target any) error {
	b, err := r.ReadBody(w)
	if err != nil {
		return err
	}
	if err := Unmarshal(b, target); err != nil {
		return Errorf(http.StatusBadRequest, "%s: %.200s", errPrefix, err)
	}
	return nil
}

// ReadObject reads a body with one JSON object.
func (r *Request) ReadObject(w http.ResponseWriter) (map[string]any, error) {
	b, err := r.ReadBody(w)
	if err != nil {
		return nil, err
	}
	v, err := ParseJSON(b)
	if err != nil {
		return nil, DecodeFailed(err)
	}
	m, ok := v.(map[string]any)
	if !ok {
		return nil, DecodeFailed(errors.New("the body must be a JSON object"))
	}
	return m, nil
}

// Unmarshal stores the JSON value in b in target, which is a pointer (see package decode).
func Unmarshal(b []byte, target any) error {
	v, err := ParseJSON(b)
	if err != nil {
		return err
	}
	return DecodeInto(v, target)
}

// ParseJSON parses one JSON value. It keeps numbers as they were written. b may begin with a byte order
// mark, as in files from Windows.
func ParseJSON(b []byte) (any, error) {
	if err := parselimit.JSON(b); err != nil {
		return nil, err
	}
	dec := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(b, []byte("\ufeff"))))
	dec.UseNumber()
	var v any
	switch err := dec.Decode(&v); {
	case err != nil && !utf8.Valid(b):
		return nil, errors.New("the body must be in UTF-8")
	case err != nil:
		return nil, err
	}
	if _, err := dec.Token(); err != io.EOF { // Decoder.More would accept a closing brace
		return nil, errors.New("more than one JSON value")
	}
	return v, nil
}

// DecodeInto stores a result of ParseJSON in target, which is a pointer.
func DecodeInto(v, target any) error { return inConsulWording(decode.Into(v, target)) }

// DecodeFailed returns the error for an invalid body.
func DecodeFailed(err error) error {
	return Errorf(http.StatusBadRequest, "Request decode failed: %.200s", inConsulWording(err))
}

// inConsulWording rewords err to the text that clients of Consul look for.
func inConsulWording(err error) error {
	if unknown, ok := errors.AsType[*decode.UnknownKey](err); ok {
		return fmt.Errorf("json: unknown field %q", unknown.Path)
	}
	return err
}
