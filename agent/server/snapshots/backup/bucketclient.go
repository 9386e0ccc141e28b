package backup

import (
	"cmp"
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go/logging"

	"lictor/agent/config/awsapi"
	"lictor/internal/plural"
)

// This file finds the region, the address and the credentials of a bucket.
//
// These are the values of backup.s3.endpoint for other providers. The region is "auto" for the first two, and otherwise REGION.
//   - Google Cloud Storage: https://storage.googleapis.com
//   - Cloudflare R2: https://ACCOUNT.r2.cloudflarestorage.com
//   - Backblaze B2: https://s3.REGION.backblazeb2.com
//   - Alibaba OSS: https://oss-REGION.aliyuncs.com
//   - Tencent COS: https://cos.REGION.myqcloud.com

// responseTimeout is how long a bucket may take to begin its answer.
const responseTimeout = time.Minute

// minFIPSSecret is the shortest secret key for fips140=only. The signing key is "AWS4" followed by the secret, and a
// signing key of less than 112 bits causes a panic in that mode.
const minFIPSSecret = 10

// openBucket looks for the credentials as Amazon's tools do. Each backup calls it, so new credentials need no reload.
func openBucket(ctx context.Context, s Settings, tempDir string, transport ...func(*http.Transport)) (store, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	options := []func(*config.LoadOptions) error{
		config.WithRegion(s.Region),
		config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
			t.ResponseHeaderTimeout, t.DisableKeepAlives = responseTimeout, true
		}).WithTransportOptions(transport...)),
	}
	if s.Endpoint == "" { // the bucket is Amazon's, so an EC2 machine may supply the region
		options = append(options, config.WithEC2IMDSRegion())
	} else {
		options = append(options, config.WithDefaultRegion("us-east-1")) // a signature needs a region
	}
	cfg, err := config.LoadDefaultConfig(ctx, options...)
	if err != nil {
		return nil, fmt.Errorf("find the region and the credentials for S3: %w", err)
	}
	// The error of Retrieve is not passed on: it can quote the output of a credential_process.
	credentials, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, errors.New("found no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
			"write ~/.aws/credentials, or give the machine a role")
	}
	if fips140.Enforced() && len(credentials.SecretAccessKey) < minFIPSSecret {
		return nil, fmt.Errorf("the secret key for S3 is too short for fips140=only: use one with at least %s",
			plural.Count(minFIPSSecret, "character"))
	}
	// The STS client resolves the settings that all AWS services share. Its package is linked anyway, for the credentials.
	shared := sts.NewFromConfig(cfg).Options()
	b := &bucket{
		settings: s, tempDir: tempDir, pathStyle: s.Endpoint != "",
		client: cfg.HTTPClient, retryer: shared.Retryer, source: cfg.Credentials, credentials: credentials,
	}
	if s.AddressingStyle != "" {
		b.pathStyle = s.AddressingStyle == "path"
	}
	b.endpoint = s3.EndpointParameters{
		Bucket:                      &s.Bucket,
		UseFIPS:                     new(shared.EndpointOptions.UseFIPSEndpoint == aws.FIPSEndpointStateEnabled),
		UseDualStack:                new(shared.EndpointOptions.UseDualStackEndpoint == aws.DualStackEndpointStateEnabled),
		DisableS3ExpressSessionAuth: new(true),
	}
	// Amazon's tools read fips-us-east-1 and us-east-1-fips as the FIPS endpoint of us-east-1.
	region := strings.NewReplacer("fips-", "", "-fips", "").Replace(cfg.Region)
	if region != cfg.Region {
		b.endpoint.UseFIPS = new(true)
	}
	if region != "" {
		b.endpoint.Region = &region
	}
	if endpoint := cmp.Or(s.Endpoint, awsapi.ConfiguredURL(ctx, cfg, "S3")); endpoint != "" {
		b.endpoint.Endpoint = &endpoint
	}
	return b, nil
}

// currentCredentials renews the credentials and returns them. If that fails, it returns the previous credentials. If
// those have expired, the S3 service says so in its answer.
func (b *bucket) currentCredentials(ctx context.Context) aws.Credentials {
	if renewed, err := b.source.Retrieve(ctx); err == nil {
		b.credentials = renewed
	}
	b.rememberSecrets(b.credentials)
	return b.credentials
}

// rememberSecrets adds credentials to those that redact removes from error messages.
func (b *bucket) rememberSecrets(c aws.Credentials) {
	for _, secret := range []string{c.SessionToken, c.SecretAccessKey, c.AccessKeyID} {
		if secret != "" && !slices.Contains(b.secrets, secret) {
			b.secrets = append(b.secrets, secret)
		}
	}
}
