#!/usr/bin/env bash
# A program for `serve --cloud command` that runs nodes on EC2, in the region's default VPC.
# It needs jq, and the AWS CLI with credentials for the account that runs the server.
set -euo pipefail

# The hourly prices are those of us-east-1, with an IPv4 address and the disk. The server's cap on
# cost relies on them, so look them up for your region.
readonly TYPES='[
  {"name": "t3.small",  "architecture": "amd64", "cpus": 2, "memoryMiB": 2048, "hourlyPrice": 0.0291},
  {"name": "t3.medium", "architecture": "amd64", "cpus": 2, "memoryMiB": 4096, "hourlyPrice": 0.0499},
  {"name": "t3.large",  "architecture": "amd64", "cpus": 2, "memoryMiB": 8192, "hourlyPrice": 0.0915},
  {"name": "t4g.small", "architecture": "arm64", "cpus": 2, "memoryMiB": 2048, "hourlyPrice": 0.0251}
]'
readonly DISK_GIB=30
readonly SECURITY_GROUP=socialweb-computer-nodes
# The AWS account that publishes Debian's images.
readonly DEBIAN_ACCOUNT=136693071363

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cat > "$work/input"

field() {
  jq --join-output --arg name "$1" '.[$name] // ""' "$work/input"
}

# Prints an error for the server, and exits.
fail() {
  jq --null-input --arg kind "$1" --arg message "$2" '{error: {$kind, $message}}'
  exit 0
}

# Calls EC2. The response is then in $work/output, or the error in $work/error.
ec2() {
  aws ec2 "$@" --region "$(field region)" --output json > "$work/output" 2> "$work/error"
}

# Reports the error of the last call. The argument is the kind for an error without a known code.
fail_with_last_error() {
  local message kind=$1
  message=$(cat "$work/error")
  case $message in
    *'(InsufficientInstanceCapacity)'* | *'(Unsupported)'*) kind=soldOut ;;
    *'(VcpuLimitExceeded)'* | *'(InstanceLimitExceeded)'*) kind=quota ;;
    *'(RequestLimitExceeded)'*) kind=rateLimited ;;
    *'(AuthFailure)'* | *'(UnauthorizedOperation)'* | *'Unable to locate credentials'*) kind=unauthorized ;;
    *'(Invalid'* | *'(VPCIdNotSpecified)'*) kind=rejected ;;
  esac
  fail "$kind" "$message"
}

# Sets $group to the ID of a security group without inbound rules.
find_security_group() {
  local filter="Name=group-name,Values=$SECURITY_GROUP"
  ec2 describe-security-groups --filters "$filter" || fail_with_last_error unreachable
  if jq --exit-status '.SecurityGroups[0].IpPermissions | length > 0' "$work/output" > /dev/null; then
    fail rejected "the security group $SECURITY_GROUP has inbound rules; remove them"
  fi
  group=$(jq --raw-output '.SecurityGroups[0].GroupId // ""' "$work/output")
  if [ -z "$group" ]; then
    ec2 create-security-group --group-name "$SECURITY_GROUP" --description 'No inbound rules' ||
      fail_with_last_error unreachable
    group=$(jq --raw-output .GroupId "$work/output")
  fi
}

# Sets $image to the ID of the configured image, or else of Debian's newest one.
find_image() {
  image=$(field image)
  if [ -z "$image" ]; then
    ec2 describe-images --owners "$DEBIAN_ACCOUNT" --filters "Name=name,Values=debian-13-$(field architecture)-*" ||
      fail_with_last_error unreachable
    image=$(jq --raw-output '.Images | max_by(.Name) | .ImageId // ""' "$work/output")
  fi
  [ -n "$image" ] || fail rejected 'the region has no image of Debian 13; pass --cloud-image'
}

create() {
  local group image tags credits=()
  find_security_group
  find_image
  tags=$(jq --compact-output '[{ResourceType: "instance", Tags: [
    {Key: "Name", Value: .name},
    {Key: "socialweb.computer/server", Value: .server},
    {Key: "socialweb.computer/machine", Value: .machine}
  ]}]' "$work/input")
  # By default, a busy instance of a T type buys CPU credits, which the server's cap does not count.
  case $(field type) in
    t[0-9]*) credits=(--credit-specification CpuCredits=standard) ;;
  esac
  # The user data has a secret, so it must not be an argument.
  field userData > "$work/user-data"
  # With the client token, the retries of the AWS CLI create no second instance.
  ec2 run-instances --image-id "$image" --instance-type "$(field type)" --count 1 "${credits[@]}" \
    --client-token "$(field machine)-$(field type)" \
    --user-data "fileb://$work/user-data" \
    --security-group-ids "$group" \
    --tag-specifications "$tags" \
    --metadata-options HttpTokens=required,HttpPutResponseHopLimit=1 \
    --instance-initiated-shutdown-behavior terminate \
    --block-device-mappings "DeviceName=/dev/xvda,Ebs={VolumeSize=$DISK_GIB,VolumeType=gp3,DeleteOnTermination=true}" ||
    fail_with_last_error unknown
  jq '{id: .Instances[0].InstanceId}' "$work/output"
}

list() {
  ec2 describe-instances --filters Name=tag-key,Values=socialweb.computer/server \
    Name=instance-state-name,Values=pending,running,stopping,stopped || fail_with_last_error unknown
  jq '{vms: [.Reservations[].Instances[] | (.Tags | from_entries) as $tags | {
    id: .InstanceId,
    server: $tags["socialweb.computer/server"],
    machine: $tags["socialweb.computer/machine"],
    type: .InstanceType,
    state: ({pending: "starting", running: "running"}[.State.Name] // "off")
  }]}' "$work/output"
}

delete() {
  if ! ec2 terminate-instances --instance-ids "$(field id)"; then
    grep --quiet --fixed-strings '(InvalidInstanceID.NotFound)' "$work/error" || fail_with_last_error unknown
  fi
  echo '{}'
}

offerings() {
  jq --null-input --argjson types "$TYPES" --argjson disk "$DISK_GIB" '{offerings: [
    $types[] + {diskMiB: ($disk * 1024), currency: "USD", minimumSeconds: 60, incrementSeconds: 1}
  ]}'
}

[ "$(field version)" = 1 ] || fail rejected 'this program speaks version 1 of the protocol'
[ -n "$(field region)" ] || fail rejected 'pass --cloud-region'
case ${1:-} in
  offerings) offerings ;;
  create) create ;;
  list) list ;;
  delete) delete ;;
  *) fail rejected "unknown operation ${1:-}" ;;
esac
