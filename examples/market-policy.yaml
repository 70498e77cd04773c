# A bidder's policy: serve the accounts that it vouches for, with at most 8 CPUs per VM.
jobs:
  trust:
    steps:
      - id: vouch
        uses: tangy/policy-bidder-tangled-vouch@v1
    outputs:
      allow: ${{ steps.vouch.outputs.allow }}
      violations: ${{ steps.vouch.outputs.violations }}
  limits:
    steps:
      - id: size
        uses: tangy/policy-under-4-cpus@v1
        with:
          policy-args: '{"maxCpus": 8}'
    outputs:
      allow: ${{ steps.size.outputs.allow }}
      violations: ${{ steps.size.outputs.violations }}
