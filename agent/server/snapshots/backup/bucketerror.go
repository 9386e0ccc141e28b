package backup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"
)

// bucketError is an error response of a bucket. It contains no secret.
type bucketError struct {
	bucket        string
	permission    string // the S3 permission that the request needs
	status        int
	code, message string
	locked        bool // Object Lock protects the object, although code and message do not say so
}

// Each store has its own error codes, so these regular expressions search the message as well as the code. They are
// compiled only when a request is refused.
const (
	wrongStyle = `(?i)virtual.?host|path.?style|SecondLevelDomain|InvalidPathAccess`
	retained   = `(?i)object.?lock|retention|immutable|\bWORM\b|ObjectUnderActiveHold`
)

// advice says what to do about a refusal. The first row that matches applies.
var advice = []struct {
	refusal string // a regular expression for bucketError.matches
	text    string
}{
	{wrongStyle, "check backup.s3.endpoint and backup.s3.addressing_style"},
	{`\bKMS|\bkms:`,
		"check backup.s3.kms_key_id, that the key is enabled, and that the credentials have kms:GenerateDataKey and kms:Decrypt for it"},
	{`^(PermanentRedirect|MovedPermanently|AuthorizationHeaderMalformed|InvalidRegion|IllegalLocation)`,
		"check backup.s3.region"},
	{`^(NoSuchBucket|InvalidBucketName)`, "create the bucket, or check backup.s3.bucket and backup.s3.endpoint"},
	{`^SignatureDoesNotMatch`, "check the credentials, backup.s3.region, and that no proxy changes the requests"},
	{`^(InvalidAccessKeyId|InvalidSecurity|InvalidToken|ExpiredToken|Unauthorized)`, "check the credentials"},
	{`^RequestTimeTooSkewed`, "fix this server's clock"},
	{`^AccessControlListNotSupported`, "remove backup.s3.acl"},
	{`^InvalidObjectState`, "the backup is in an archive class: restore the object with your storage provider's tools"},
	{`(?i)quota|StorageFull|cap.exceeded`, "free up space in the bucket, or lower backup.keep"},
}

func (e *bucketError) matches(pattern string) bool {
	return regexp.MustCompile(pattern).MatchString(e.code + " " + e.message)
}

func (e *bucketError) advice() string {
	for _, row := range advice {
		if e.matches(row.refusal) {
			return row.text
		}
	}
	denied := "check the credentials, and that they have " + e.permission
	switch {
	case e.status == http.StatusOK && e.code == "":
		return "that is not an S3 response, so check backup.s3.endpoint"
	case e.status == http.StatusNotFound && e.permission == "s3:ListBucket":
		return "check backup.s3.endpoint, which must not contain the bucket name"
	case e.status == http.StatusForbidden && e.permission == "s3:PutObject":
		return denied + ". If the bucket's policy requires headers, set backup.s3.server_side_encryption, kms_key_id or acl"
	case e.status == http.StatusForbidden:
		return denied
	}
	return ""
}

func (e *bucketError) Error() string {
	text := fmt.Sprintf("the bucket %s returned %d %s", e.bucket, e.status, http.StatusText(e.status))
	if e.code != "" {
		text += " (" + e.code + ")"
	}
	if advice := e.advice(); advice != "" {
		text += ": " + advice
	}
	if e.message != "" {
		text += fmt.Sprintf(". Its message is %q", e.message)
	}
	return text
}

// isRetained reports whether a bucket has refused a deletion because the object's retention period has not ended.
func isRetained(err error) bool {
	refused, ok := errors.AsType[*bucketError](err)
	if !ok {
		return false
	}
	return refused.locked || refused.matches(retained)
}

// explain turns an error of the SDK into a message for the operator. The SDK's own text may quote the credentials.
func (b *bucket) explain(permission string, err error) error {
	unsent, wasNotSent := errors.AsType[*smithyhttp.RequestSendError](err)
	response, hasResponse := errors.AsType[*smithyhttp.ResponseError](err)
	stall, hasStalled := errors.AsType[*stallError](err)
	switch {
	case err == nil:
		return nil
	case hasStalled:
		return stall
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("the bucket %s did not respond in time", b.settings.Bucket)
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("the bucket %s cannot be reached: %w", b.settings.Bucket, context.Canceled)
	case wasNotSent:
		cause := unsent.Err
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			cause = withURL.Err
		}
		return fmt.Errorf("the bucket %s cannot be reached: %w", b.settings.Bucket, cause)
	case hasResponse:
		return b.refusal(permission, response)
	}
	return fmt.Errorf("create a request for the bucket %s: %w", b.settings.Bucket, err)
}

// refusal returns the error for a response of the bucket. A response to HEAD, or from a proxy, has only a status.
func (b *bucket) refusal(permission string, response *smithyhttp.ResponseError) *bucketError {
	status := response.HTTPStatusCode()
	var code, message string
	if document, ok := errors.AsType[smithy.APIError](response); ok {
		code, message = document.ErrorCode(), document.ErrorMessage()
	}
	if message == "UnknownError" || message == http.StatusText(status) { // the SDK's substitutes for a missing message
		message = ""
	}
	if code == "" && status != http.StatusOK {
		code = strings.ReplaceAll(http.StatusText(status), " ", "")
	}
	return &bucketError{
		bucket: b.settings.Bucket, permission: permission, status: status,
		code: regexp.MustCompile(errorCode).FindString(b.redact(code)), message: b.redact(message),
	}
}

const (
	// errorCode matches codes such as NoSuchBucket and KMS.DisabledException.
	errorCode = `^[\w.-]{1,64}$`
	// tokenLike matches a signature, or a part of a session token, also with the escapes of a URL.
	tokenLike = `[A-Za-z0-9+/=%]{40,}`
)

// maxMessage limits the length of a store's error message, in characters. The message goes into the Raft log.
const maxMessage = 500

// redact removes the credentials from a store's error message: stores quote the access key and the session token.
func (b *bucket) redact(text string) string {
	for _, secret := range b.secrets {
		text = strings.ReplaceAll(text, secret, "[hidden]")
	}
	return fmt.Sprintf("%.*s", maxMessage, regexp.MustCompile(tokenLike).ReplaceAllString(text, "[hidden]"))
}
